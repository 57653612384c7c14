// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/daemon/agent/proxy"
)

func TestAgent_RefusesConnectionsBeyondItsMemory(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Mkdir(filepath.Join(dir, usersDir), 0o700), state{Format: stateFormat, Rules: []Rule{{Who: "root", User: "alice"}}}.write(dir)); err != nil {
		t.Fatal(err)
	}
	a, err := Open(Options{Dir: dir, Registry: prometheus.NewRegistry(), Loopback: func() string { return "alice" }, Memory: grpcConnBytes, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close(t.Context())
	c := newFakeCluster(t)
	if _, err := a.addIdentity(c.connect(c.startMember("0000000000000001").endpoint).bundle); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	a.tasks.Go(func() { _ = a.ServeLoopback(l) }) // it ends with the agent
	read := func() error {
		conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = pb.NewKVClient(conn).Range(t.Context(), new(pb.RangeRequest))
		return err
	}
	if err := read(); !errors.Is(err, proxy.ErrMemory) {
		t.Errorf("gRPC: %v", err)
	}
	r, err := http.Get("http://" + l.Addr().String() + "/health")
	if err != nil {
		t.Fatal(err)
	}
	_ = r.Body.Close()
	if r.StatusCode != http.StatusTooManyRequests {
		t.Errorf("HTTP: status %d", r.StatusCode)
	}
	a.SetMemory(128 << 20)
	if err := read(); err != nil {
		t.Errorf("with more memory: %v", err)
	}
}
