// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// callSocket runs in the test binary as a client of a socket: it puts a key over
// gRPC and one over HTTP/1.1, and prints the results.
func callSocket(path string) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	fmt.Println("gRPC:", putOverGRPC(ctx, path))
	fmt.Println("HTTP:", putOverHTTP(ctx, path))
}

func putOverGRPC(ctx context.Context, path string) string {
	conn, err := grpc.NewClient("unix://"+path, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("grpc")})
	return status.Code(err).String() + " " + status.Convert(err).Message()
}

func putOverHTTP(ctx context.Context, path string) string {
	web := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}}}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://cleat/v3/kv/put", strings.NewReader(`{"key":"aHR0cA=="}`))
	if err != nil {
		return err.Error()
	}
	response, err := web.Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(response.StatusCode, " ", string(body))
}

// calledBy calls the socket as another user and returns the output. It runs
// /proc/self/exe, because that user cannot read the directory of the binary.
func (p *process) calledBy(who syscall.Credential) string {
	p.t.Helper()
	cmd := exec.CommandContext(limited(p.t), "/proc/self/exe")
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "CLEAT_TEST_CALL="+p.socket)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &who}
	said, err := cmd.CombinedOutput()
	if err != nil {
		p.t.Fatalf("uid %d: %v: %s", who.Uid, err, said)
	}
	return string(said)
}

// openWay gives every user access to a directory of the test.
func openWay(t *testing.T, dir string) {
	t.Helper()
	for ; dir != filepath.Clean(os.TempDir()) && dir != "/"; dir = filepath.Dir(dir) {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
}
