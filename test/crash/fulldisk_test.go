// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testcluster"
)

// TestFullDisk_StopsTheMemberUntilThereIsSpace fills a small disk under a
// member without a disk reserve.
func TestFullDisk_StopsTheMemberUntilThereIsSpace(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root may mount a small disk: run the tests as root, too")
	}
	random := func(key int) string { return string(value{id: uint64(key), size: 256 << 10}.bytes()) }
	short := func(key int) string { return fmt.Sprint(key) }
	for name, c := range map[string]struct {
		flag   string
		left   int64 // free bytes at the start
		value  func(key int) string
		unused int    // bytes of each write that only the log holds
		names  string // part of the path in the error
		late   bool   // the disk shrinks after the start, which allocates a whole WAL segment
	}{
		"no space for the store":        {"--raft-log=wal", 16 << 20, random, 0, "/state/", true},
		"no space for a WAL segment":    {"--raft-log=wal", 12 << 20, short, 256 << 10, ".wal", false},
		"no space for a page of boltdb": {"--raft-log=boltdb", 12 << 20, short, 256 << 10, "log.db", false},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMember(t, c.flag, "--reserve-bytes=0")
			mount(t, m.Dir, 4<<30)
			ballast := filepath.Join(m.Dir, "ballast")
			if c.late {
				m.Start(t)
			}
			if err := syscall.Mount("none", m.Dir, "tmpfs", syscall.MS_REMOUNT, "size=400m"); err != nil {
				t.Fatal(err)
			}
			fillAllBut(t, ballast, c.left)
			if !c.late {
				m.Start(t)
			}
			acknowledged := fillDisk(t, m, c.value, c.unused, c.names)
			restartOnFullDisk(t, m)
			if err := os.Remove(ballast); err != nil {
				t.Fatal(err)
			}
			checkKeys(t, m, acknowledged, c.value)
		})
	}
}

func mount(t *testing.T, dir string, size int) {
	t.Helper()
	if err := syscall.Mount("none", dir, "tmpfs", 0, fmt.Sprintf("size=%d", size)); err != nil {
		t.Fatalf("mount a tmpfs: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
}

// fillAllBut writes a file that leaves only so many bytes free.
func fillAllBut(t *testing.T, path string, left int64) {
	t.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(filepath.Dir(path), &st); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	err = syscall.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*st.Bsize-left)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
}

// fillDisk creates keys until the member exits, and returns the number of
// acknowledged ones. Each transaction also has a put of so many unused bytes,
// which is not carried out.
func fillDisk(t *testing.T, m *testcluster.Member, value func(int) string, unused int, names string) int {
	t.Helper()
	client := m.Client(t)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	exited := m.Exited()
	go func() { // otherwise a put after the exit would wait for the timeout
		select {
		case <-exited:
			cancel()
		case <-ctx.Done():
		}
	}()
	for i := range 4000 {
		key := fmt.Sprint(i)
		_, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "=", 0)).
			Then(clientv3.OpPut(key, value(i))).
			Else(clientv3.OpPut(key, strings.Repeat("x", unused))).Commit()
		if err != nil {
			checkExit(t, m, names)
			return i
		}
	}
	t.Fatal("the disk did not fill up")
	return 0
}

// restartOnFullDisk starts the member on the full disk. It may free enough
// space to run; otherwise it must exit with the reason.
func restartOnFullDisk(t *testing.T, m *testcluster.Member) {
	t.Helper()
	m.Launch(t)
	if m.BecomesReady(t) {
		t.Log("the member has freed space and runs")
		m.Kill()
		return
	}
	checkExit(t, m)
}

// checkExit waits until the member exits, and checks its exit code and last log
// line.
func checkExit(t *testing.T, m *testcluster.Member, names ...string) {
	t.Helper()
	code := m.AwaitExit(t)
	output := strings.Split(strings.TrimSpace(m.Log()), "\n")
	last := output[len(output)-1]
	t.Log(last)
	if code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	for _, want := range append(names, "cleatd: ", "no space left on device", "free space on the disk of "+m.Dir) {
		if !strings.Contains(last, want) {
			t.Errorf("the last log line is %q, want it to contain %q", last, want)
		}
	}
}

// checkKeys fails unless the member has every acknowledged key and accepts
// another.
func checkKeys(t *testing.T, m *testcluster.Member, acknowledged int, value func(int) string) {
	t.Helper()
	m.Start(t)
	client := m.Client(t)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for key := range acknowledged {
		r, err := client.Get(ctx, fmt.Sprint(key))
		if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value(key) || r.Kvs[0].ModRevision != int64(key+2) {
			t.Fatalf("acknowledged key %d: %v", key, err)
		}
	}
	r, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || r.Count > int64(acknowledged)+1 {
		t.Errorf("%d keys, %v; want at most %d acknowledged and one pending", r.Count, err, acknowledged)
	}
	if _, err := client.Put(ctx, "more", "x"); err != nil {
		t.Error(err)
	}
	t.Logf("%d writes acknowledged before the disk was full", acknowledged)
}
