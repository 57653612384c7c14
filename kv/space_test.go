// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// shrinkingDisk loses most of its free space with each file of a compaction, while it shrinks.
type shrinkingDisk struct {
	vfs.FS
	shrinks atomic.Bool
	files   atomic.Int64
}

func (d *shrinkingDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	if !d.shrinks.Load() {
		return vfs.DiskUsage{AvailBytes: 1 << 40}, nil
	}
	return vfs.DiskUsage{AvailBytes: 1 << 40 >> (2 * d.files.Load())}, nil
}

func (d *shrinkingDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == "pebble-compaction" {
		d.files.Add(1)
	}
	return d.FS.Create(name, category)
}

func TestSpaceGuard_CancelsACompactionThatDoesNotFit(t *testing.T) {
	t.Run("into tables", func(t *testing.T) { checkCanceledCompaction(t, 256) })
	t.Run("into blob files", func(t *testing.T) { checkCanceledCompaction(t, 1) })
}

// checkCanceledCompaction stores records in tables, and compacts them with this
// threshold for value separation.
func checkCanceledCompaction(t *testing.T, separation int) {
	disk := &shrinkingDisk{FS: vfs.NewMem()}
	disk.shrinks.Store(true)
	s, err := Open(Options{Dir: "db", FS: disk})
	if err != nil {
		t.Fatal(err)
	}
	random, value := rand.NewChaCha8([32]byte{}), make([]byte, 150)
	index := uint64(0)
	for range engine.L0CompactionFiles - 1 {
		for key := range 1000 {
			_, _ = random.Read(value) // never fails
			index++
			put(t, s, index, fmt.Sprint(key), string(value))
		}
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s, err = Open(Options{Dir: "db", FS: disk, ValueSeparationBytes: separation})
	if err != nil {
		t.Fatal(err)
	}
	s.SetSpace(Space{Margin: 1 << 40})
	for range engine.L0CompactionFiles {
		index++
		put(t, s, index, "0", "")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, func() error {
		if !s.LacksSpace() {
			return errors.New("no compaction waits")
		}
		return nil
	})
	s.SetSpace(Space{Margin: 1})
	if !s.LacksSpace() {
		t.Error("the compaction is retried without more space")
	}
	s.SetSpace(Space{Margin: 1 << 40})
	s.db.Scheduler.Resume()
	if !s.LacksSpace() {
		t.Error("the store has space before the retry has succeeded")
	}
	<-s.db.Scheduler.Settled()
	disk.shrinks.Store(false)
	s.SetSpace(Space{Margin: 1})
	if s.LacksSpace() {
		t.Error("the compaction still waits although space was freed")
	}
	eventually(t, func() error {
		if n := s.db.Metrics().Levels[0].Sublevels; n >= engine.L0CompactionFiles {
			return fmt.Errorf("L0 has %d sublevels", n)
		}
		return nil
	})
	if err := s.Close(); err != nil || s.db.Err() != nil {
		t.Errorf("close: %v; the store has failed with %v", err, s.db.Err())
	}
}

func TestSize_CountsBlobFilesAfterARestart(t *testing.T) {
	disk, value := vfs.NewMem(), make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value) // never fails
	s := open(t, disk)
	put(t, s, 1, "k", string(value))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, disk)
	if total, inUse := s.Size(); inUse < 1<<20 || total > 2<<20 {
		t.Errorf("%d bytes, %d in use; want about %d", total, inUse, len(value))
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// blobLimitDisk has space for so many bytes of the blob files that one kind of job writes.
type blobLimitDisk struct {
	vfs.FS
	category vfs.DiskWriteCategory
	free     atomic.Int64
	created  sync.Map // the names of these files
}

func (d *blobLimitDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: uint64(max(d.free.Load(), 0))}, nil
}

func (d *blobLimitDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, category)
	if err != nil || category != d.category || !isBlob(name) {
		return f, err
	}
	d.created.Store(name, true)
	return blobLimitFile{f, d}, nil
}

type blobLimitFile struct {
	vfs.File
	disk *blobLimitDisk
}

func (f blobLimitFile) Write(p []byte) (int, error) {
	if f.disk.free.Add(-int64(len(p))) < 0 {
		return 0, syscall.ENOSPC
	}
	return f.File.Write(p)
}

func TestSpaceGuard_CancelsABlobFileThatDoesNotFit(t *testing.T) {
	const keys = 4000
	for category, separation := range map[vfs.DiskWriteCategory]int{"pebble-compaction": 1 << 20, "pebble-blob-file-rewrite": 1} {
		t.Run(string(category), func(t *testing.T) {
			disk := &blobLimitDisk{FS: vfs.NewMem(), category: category}
			disk.free.Store(2 << 20)
			o := Options{Dir: "db", FS: disk, ValueSeparationBytes: separation, Space: Space{Short: true, Margin: 1 << 20}}
			s, err := Open(o)
			if err != nil {
				t.Fatal(err)
			}
			random, value := rand.NewChaCha8([32]byte{}), make([]byte, 1000)
			for i := range uint64(keys) {
				_, _ = random.Read(value) // never fails
				put(t, s, i+1, fmt.Sprint(i%(keys*9/10)), string(value))
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			o.ValueSeparationBytes = 256
			s, err = Open(o)
			if err != nil {
				t.Fatal(err)
			}
			compact(t, s, keys+1, s.Revision())
			eventually(t, func() error {
				if s.db.Err() == nil && !s.LacksSpace() {
					s.db.Scheduler.UpdateGetAllowedWithoutPermission()
					return errors.New("nothing was canceled")
				}
				return nil
			})
			for name := range disk.created.Range {
				if _, err := disk.Stat(name.(string)); err == nil {
					t.Errorf("%s is left", name)
				}
			}
			if r, err := s.Range(everything, ReadOptions{}); err != nil || r.Count != keys*9/10 {
				t.Errorf("%d keys, %v", r.Count, err)
			}
			if err := s.Close(); err != nil || s.db.Err() != nil {
				t.Errorf("close: %v; the store has failed with %v", err, s.db.Err())
			}
		})
	}
}

// heldDisk holds Pebble's compactions until release is closed.
type heldDisk struct {
	vfs.FS
	release chan struct{}
}

func (d heldDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: 1 << 40}, nil
}

func (d heldDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == "pebble-compaction" {
		<-d.release
	}
	return d.FS.Create(name, category)
}

// Deletes are admitted again when the history compaction is done. They must not pile up
// in front of a Pebble compaction that needs the space.
func TestCompact_WaitsForPebbleOnAShortDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := heldDisk{vfs.NewMem(), make(chan struct{})}
		s, err := Open(Options{Dir: "db", FS: disk, Space: Space{Short: true}})
		if err != nil {
			t.Fatal(err)
		}
		const rounds = engine.L0CompactionFiles + 1
		for i := range uint64(rounds) {
			put(t, s, i+1, "k", "v")
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		b := s.NewBatch()
		done, err := b.Compact(s.Revision())
		if err = errors.Join(err, b.Commit(rounds+1)); err != nil {
			t.Fatal(err)
		}
		b.Close()
		select {
		case <-done:
			t.Error("the history compaction is done before Pebble's")
		case <-time.After(maxMergeWait / 2):
		}
		close(disk.release)
		select {
		case <-done:
		case <-time.After(maxMergeWait / 4):
			t.Error("the history compaction is not done after Pebble's")
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

func TestCompact_WaitsForPebbleIfTheNextDeletesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := heldDisk{vfs.NewMem(), make(chan struct{})}
		s, err := Open(Options{Dir: "db", FS: disk, Space: Space{Short: true}})
		if err != nil {
			t.Fatal(err)
		}
		const rounds = engine.L0CompactionFiles + 1
		for i := range uint64(rounds) {
			put(t, s, i+1, "k", "v")
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		put(t, s, rounds+1, "new", "v")
		b := s.NewBatch()
		_, first := b.Compact(s.Revision() - 1)
		done, err := b.Compact(s.Revision())
		if err = errors.Join(first, err, b.Commit(rounds+2)); err != nil {
			t.Fatal(err)
		}
		b.Close()
		select {
		case <-done:
			t.Error("both history compactions are done before Pebble's")
		case <-time.After(maxMergeWait / 2):
		}
		close(disk.release)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

// A member below its reserve refuses writes, so no flush makes Pebble look for garbage.
// The bubble's clock is also decades behind the one that has dated the blob files.
func TestSetSpace_ShortFreesTheGarbageOfAnIdleStore(t *testing.T) {
	const keys = 1000
	disk := vfs.NewMem()
	s := open(t, disk)
	random, value := rand.NewChaCha8([32]byte{}), make([]byte, 1000)
	for i := range uint64(keys) {
		_, _ = random.Read(value) // never fails
		put(t, s, i+1, fmt.Sprint(i%(keys*9/10)), string(value))
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	compact(t, s, keys+1, s.Revision())
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		s, err := Open(Options{Dir: "db", FS: disk})
		if err != nil {
			t.Fatal(err)
		}
		garbage := func() uint64 {
			<-time.After(2 * engine.IdleCheckInterval)
			blobs := s.db.Metrics().BlobFiles
			return 100 - 100*blobs.ReferencedValueSize/blobs.ValueSize
		}
		if percent := garbage(); percent < 5 {
			t.Errorf("%d %% of garbage on a large disk, want about 10", percent)
		}
		s.SetSpace(Space{Short: true})
		if percent := garbage(); percent > 1 {
			t.Errorf("%d %% of garbage on a short disk", percent)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})
}
