// SPDX-License-Identifier: Apache-2.0

// Package testserver starts a cleatd for one test of the apiserver's storage code.
// It has the exported functions of k8s.io/apiserver/pkg/storage/etcd3/testserver,
// which starts an embedded etcd. storage.sh has the Go command compile this file in
// its place, so that Kubernetes' own tests run on cleat unchanged.
package testserver

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// startTimeout is generous, because tests start many members at once.
const startTimeout = time.Minute

// NewTestConfig returns etcd's defaults, which tests change before they call RunEtcd.
func NewTestConfig(testing.TB) *embed.Config { return embed.NewConfig() }

// RunEtcd starts a member for the time of the test and returns a client that records
// its requests. CLEATD names the program. Of cfg, only the settings that the tests
// change have an effect.
func RunEtcd(t testing.TB, cfg *embed.Config) *kubernetes.Client {
	t.Helper()
	// t.TempDir can be too long for the path of a socket.
	dir, err := os.MkdirTemp("", "cleat")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "s")
	args := []string{"--data-dir", filepath.Join(dir, "data"), "--socket", socket, "--listen-client", "127.0.0.1:0", "--log-level", "error"}
	if cfg != nil {
		if cfg.ClientTLSInfo.CertFile != "" {
			t.Skip("cleat issues its own certificates")
		}
		args = append(args, "--max-request-bytes", strconv.Itoa(int(cfg.MaxRequestBytes)))
		if cfg.WatchProgressNotifyInterval > 0 {
			args = append(args, "--watch-progress-interval", cfg.WatchProgressNotifyInterval.String())
		}
	}
	args = append(args, "--init-if-empty") // last, because etcd.sh reads the others in pairs
	start(t, exec.Command(os.Getenv("CLEATD"), args...))
	client, err := kubernetes.New(clientv3.Config{
		Endpoints: []string{"unix://" + socket}, DialTimeout: startTimeout, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() }) // a test may have closed it
	awaitReady(t, client.Client)
	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV = storagetesting.NewKVRecorder(client.KV, recorder)
	client.Kubernetes = recorder
	return client
}

func start(t testing.TB, cleatd *exec.Cmd) {
	t.Helper()
	cleatd.Stdout, cleatd.Stderr = os.Stderr, os.Stderr
	// cleatd ends with the test, even if the test is killed.
	cleatd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cleatd.Start(); err != nil {
		t.Fatalf("%v: set CLEATD to the program, as storage.sh does", err)
	}
	t.Cleanup(func() {
		_ = cleatd.Process.Kill()
		_ = cleatd.Wait() // it was killed
	})
}

// awaitReady waits until the member responds. The client itself retries while nothing
// listens.
func awaitReady(t testing.TB, client *clientv3.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	for {
		_, err := client.Get(ctx, "ready")
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("cleatd is not ready: %v", err)
		}
	}
}
