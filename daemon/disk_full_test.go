// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

func TestBallast_MemberStartsAndDeletesOnAFullDisk(t *testing.T) {
	unraced.Skip(t, "writes hundreds of megabytes")
	for _, log := range []string{"wal", "boltdb"} {
		t.Run(log, func(t *testing.T) {
			mount := smallDisk(t, 200<<20)
			o := testOptions(t, shortDir(t))
			o.Config.DataDir, o.Config.ReserveBytes, o.Config.RaftLog = filepath.Join(mount, "data"), -1, log
			m := startMember(t, o)
			n := m.fillDisk(1 << 20)
			if err := m.shutdown(); err != nil {
				t.Fatal(err)
			}
			free, _, err := filesystem.Space(mount)
			if err != nil {
				t.Fatal(err)
			}
			other := filepath.Join(mount, "other")
			occupy(t, other, free)
			m = startMember(t, o)
			m.deleteAndCompact(n + 1)
			testprocess.Eventually(t, "the store frees its files", func() error {
				if size, _ := m.member().storage.store.Size(); size > 4<<20 {
					return fmt.Errorf("it has %d bytes", size)
				}
				return nil
			})
			m.await("writes resume", nil)
			if err := os.Remove(other); err != nil {
				t.Fatal(err)
			}
			m.checkWorks()
		})
	}
}

func TestDiskReserve_AcceptsWritesOnASmallDisk(t *testing.T) {
	o := testOptions(t, smallDisk(t, 200e6))
	o.Config.ReserveBytes = -1
	m := startMember(t, o)
	n, err := m.writeUntilRefused(1 << 20)
	if n == 0 {
		t.Error("an empty store refuses writes")
	}
	if !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("on a full disk: %v, want %v", err, rpctypes.ErrNoSpace)
	}
	if _, err := m.client.Get(testContext(t), "0"); err != nil {
		t.Errorf("the member stopped: %v", err)
	}
}

func TestDiskReserve_WritesResume(t *testing.T) {
	o := testOptions(t, smallDisk(t, 600<<20))
	o.Config.ReserveBytes = -1 // at least 256 MiB
	m := startMember(t, o)
	lease := m.writeData()
	ballast := filepath.Join(filepath.Dir(o.Config.DataDir), "ballast")
	for range 2 {
		occupy(t, ballast, 350<<20)
		m.await("the disk is known to be short", rpctypes.ErrNoSpace)
		if lease != 0 {
			m.checkBelowReserve(lease)
			lease = 0
		}
		if err := os.Remove(ballast); err != nil {
			t.Fatal(err)
		}
		m.await("the room is known to be back", nil)
	}
	m.checkWorks()
}

// smallDisk mounts a disk of this size and returns a directory on it.
func smallDisk(t *testing.T, size int) string {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root may mount a small disk: run the tests as root, too")
	}
	dir := shortDir(t)
	if err := syscall.Mount("none", dir, "tmpfs", 0, fmt.Sprintf("size=%d", size)); err != nil {
		t.Fatalf("mount a tmpfs: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
	return dir
}

// If the member's own data fills the disk, deleting and compacting must be
// enough to resume writes.
func TestDiskReserve_CompactionFreesSpace(t *testing.T) {
	unraced.Skip(t, "writes hundreds of megabytes")
	o := testOptions(t, smallDisk(t, 600<<20))
	o.Config.ReserveBytes = -1
	m := startMember(t, o)
	n, err := m.writeUntilRefused(1 << 20)
	if !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatalf("after %d MiB: %v, want %v", n, err, rpctypes.ErrNoSpace)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	revision := m.deleteAll(ctx, n)
	if _, err := m.client.Compact(ctx, revision, clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	m.await("writes come back", nil)
	late := time.After(testTimeout)
	for used := usedDisk(t, o); used > 280<<20; used = usedDisk(t, o) {
		select {
		case <-time.After(20 * time.Millisecond):
		case <-late:
			t.Fatalf("%d MiB are still in use, of at least 344", used>>20)
		}
	}
	m.checkWorks()
}
