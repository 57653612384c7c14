// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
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
	for range l0CompactionFiles - 1 {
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
	if s, err = Open(Options{Dir: "db", FS: disk, ValueSeparationBytes: separation}); err != nil {
		t.Fatal(err)
	}
	s.SetSpace(Space{Margin: 1 << 40})
	for range l0CompactionFiles {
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
	disk.shrinks.Store(false)
	s.scheduler.resume()
	eventually(t, func() error {
		if n := s.db.Metrics().Levels[0].Sublevels; n >= l0CompactionFiles {
			return fmt.Errorf("L0 has %d sublevels", n)
		}
		return nil
	})
	if err := s.Close(); err != nil || s.err() != nil {
		t.Errorf("close: %v; the store has failed with %v", err, s.err())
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
