// SPDX-License-Identifier: Apache-2.0

//go:build integration

package history

import (
	"context"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// TestClients_FindNoViolationInEtcd has the clients use etcd, whose responses are
// right. Two stretches follow each other, with a compaction between them.
func TestClients_FindNoViolationInEtcd(t *testing.T) {
	dial := startEtcd(t)
	conn := dial(0)
	t.Cleanup(func() { _ = conn.Close() })
	var id uint64
	testprocess.Eventually(t, "etcd answers", func() error {
		r, err := conn.Get(t.Context(), "a")
		if err == nil {
			id = r.Header.ClusterId
		}
		return err
	})
	h := New(id)
	for range 2 {
		clients := Start(h, Options{
			Interval: 5 * time.Millisecond, Members: 2, Dial: dial,
			Requesters: 3, Lockers: 1, Leasers: 1, Watchers: 2,
		})
		t.Cleanup(clients.Stop)
		awaitWrites(t, h, 1000)
		if err := clients.Finish(t.Context(), conn); err != nil {
			t.Fatal(err)
		}
		r, err := Check(t.Context(), h, []*clientv3.Client{conn, conn})
		if err != nil {
			t.Fatal(err)
		}
		if len(r.Violations) > 0 || r.Porcupine != porcupine.Ok || r.ExpiredLeases == 0 {
			t.Fatalf("%d expired leases, porcupine: %s, violations: %v", r.ExpiredLeases, r.Porcupine, r.Violations)
		}
		if _, err := conn.Compact(t.Context(), r.Revisions, clientv3.WithCompactPhysical()); err != nil {
			t.Fatal(err)
		}
	}
	t.Log(h.Summary())
}

// startEtcd starts etcd on a Unix socket and returns how to connect to it.
func startEtcd(t *testing.T) (dial func(int) *clientv3.Client) {
	t.Helper()
	dir := testprocess.TempDir(t)
	address, unused := "unix://"+filepath.Join(dir, "c"), "http://127.0.0.1:1"
	testprocess.Start(t, exec.Command(testprocess.Program(t, ".build/peers/etcd"),
		"--data-dir="+filepath.Join(dir, "data"), "--log-level=error", "--unsafe-no-fsync", "--watch-progress-notify-interval=100ms",
		"--listen-client-urls="+address, "--advertise-client-urls="+address, "--listen-peer-urls=unix://"+filepath.Join(dir, "p"),
		"--initial-advertise-peer-urls="+unused, "--initial-cluster=default="+unused))
	return func(int) *clientv3.Client {
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
}

// awaitWrites waits until so many more writes are acknowledged.
func awaitWrites(t *testing.T, h *History, more int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for before, _ := h.Writes(); ; {
		now, next := h.Writes()
		if now >= before+more {
			return
		}
		select {
		case <-next:
		case <-ctx.Done():
			t.Fatalf("%d writes are acknowledged, want %d", now-before, more)
		}
	}
}
