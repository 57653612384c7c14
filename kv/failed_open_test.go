// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// Compactions begin before the last steps of Open, and one disk error can fail both.
func TestOpen_FailsBesideAHaltedCompaction(t *testing.T) {
	t.Run("the last step fails too", func(t *testing.T) { openBesideHaltedCompaction(t, syscall.EIO) })
	t.Run("the last step succeeds", func(t *testing.T) { openBesideHaltedCompaction(t, nil) })
}

func openBesideHaltedCompaction(t *testing.T, lastStepErr error) {
	disk := vfs.NewMem()
	s := open(t, disk)
	s.db.Scheduler.Pause()
	for index := range uint64(2 * engine.L0CompactionFiles) {
		put(t, s, index+1, "key", "value")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	var compacting atomic.Bool
	lastStep, halted := make(chan struct{}), make(chan struct{})
	broken := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch {
		case op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst"):
			<-lastStep
			compacting.Store(true)
		case op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST") && compacting.Load():
			return syscall.EIO
		case op.Kind == errorfs.OpRemoveAll && strings.HasSuffix(op.Path, ingestDir):
			close(lastStep)
			<-halted
			return lastStepErr
		}
		return nil
	}))
	if _, err := Open(Options{Dir: "db", FS: broken, Fatal: func(error) { close(halted) }}); !errors.Is(err, syscall.EIO) {
		t.Errorf("Open returns %v, want the disk's error", err)
	}
}

// A member with a quota asks for the size before anything watches for failures.
func TestSize_ReturnsAlthoughPebbleHasHalted(t *testing.T) {
	var broken atomic.Bool
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST") && broken.Load() {
			return syscall.EIO
		}
		return nil
	}))
	s, err := Open(Options{Dir: "db", FS: disk, Fatal: func(error) {}})
	if err != nil {
		t.Fatal(err)
	}
	put(t, s, 1, "key", "value")
	want, _ := s.Size()
	broken.Store(true)
	if err := s.Flush(); !errors.Is(err, syscall.EIO) {
		t.Fatalf("Flush returns %v, want the disk's error", err)
	}
	if got, _ := s.Size(); got != want {
		t.Errorf("the size is %d, want the last one, %d", got, want)
	}
}
