// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// measuredDisk reports the free space that the test sets.
type measuredDisk struct {
	vfs.FS
	free atomic.Int64
}

func (d *measuredDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: uint64(d.free.Load())}, nil
}

func TestSpaceGuard_AConcurrentCompactionKeepsTheFloor(t *testing.T) {
	disk := &measuredDisk{FS: vfs.NewMem()}
	g := &SpaceGuard{fs: disk}
	g.margin.Store(100)
	disk.free.Store(1000)
	g.Begin()
	disk.free.Store(110)
	g.Begin()
	g.End()
	disk.free.Store(90)
	if g.check() == nil {
		t.Error("the first compaction may take the margin after another one has begun")
	}
	g.End()
	g.Begin()
	if err := g.check(); err != nil {
		t.Errorf("the next compaction may not use half of the free space: %v", err)
	}
}

func TestSpaceGuard_CompactionsShareOneHalfWhileACheckpointKeepsTheirInputs(t *testing.T) {
	disk := &measuredDisk{FS: vfs.NewMem()}
	g := &SpaceGuard{fs: disk}
	g.margin.Store(100)
	g.CountCheckpoints(1)
	compact := func(from, to int64) error {
		disk.free.Store(from)
		g.Begin()
		defer g.End()
		disk.free.Store(to)
		return g.check()
	}
	if err := compact(120, 70); err != nil {
		t.Errorf("the first compaction may not use half of the free space: %v", err)
	}
	if compact(70, 40) == nil {
		t.Error("the second compaction may use half of the rest")
	}
	g.CountCheckpoints(-1)
	if err := compact(70, 40); err != nil {
		t.Errorf("after the checkpoint: %v", err)
	}
}

// fullFile is on a disk that has no space for its buffered data.
type fullFile struct {
	vfs.File
	closed bool
}

func (*fullFile) SyncData() error { return syscall.ENOSPC }

func (f *fullFile) Close() error {
	f.closed = true
	return errors.Join(syscall.ENOSPC, f.File.Close())
}

// A file that stays open keeps its space after it is deleted.
func TestSpaceGuard_ReleasesACanceledFileOnAFullDisk(t *testing.T) {
	disk := &measuredDisk{FS: vfs.NewMem()}
	guard := &SpaceGuard{fs: disk}
	created, err := guardedFS{disk, guard}.Create("1.blob", "pebble-compaction")
	if err != nil {
		t.Fatal(err)
	}
	guarded := created.(*guardedFile)
	full := &fullFile{File: guarded.File}
	guarded.File = full
	file := vfs.NewSyncingFile(guarded, vfs.SyncingFileOptions{}) // as in Pebble
	if _, err := file.Write([]byte("unsynced")); err != nil {
		t.Fatal(err)
	}
	guard.floor.Store(1)
	if _, err := file.Write(make([]byte, spaceCheckBytes)); !errors.Is(err, ErrCompactionTooLarge) {
		t.Fatalf("the write ends with %v", err)
	}
	if err := file.Close(); err != nil {
		t.Errorf("close: %v; FS would stop the store", err)
	}
	if _, err := disk.Stat("1.blob"); !full.closed || err == nil {
		t.Errorf("closed: %t, deleted: %t", full.closed, err != nil)
	}
}
