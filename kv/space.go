// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Space tells the store how to treat a nearly full disk.
type Space struct {
	// Short makes Pebble rewrite blob files for much less garbage, so that a compaction
	// of a small part of the data frees its space.
	Short bool
	// Margin is the free space, in bytes, that Pebble compactions leave for flushes and
	// for the raft log. Zero: a compaction that fills the disk stops the store.
	Margin int64
}

// SetSpace changes how the store treats its disk.
func (s *Store) SetSpace(space Space) {
	s.space.margin.Store(space.Margin)
	if was := s.space.short.Swap(space.Short); space.Short && !was {
		select {
		case s.space.becameShort <- struct{}{}:
		default:
		}
	}
}

// LacksSpace reports whether a Pebble compaction waits because it did not fit.
func (s *Store) LacksSpace() bool { return s.scheduler.paused() }

// spaceGuard cancels Pebble compactions that would fill the disk. A compaction frees its
// input only when its whole output is written, and the size of that is not known ahead:
// it is small once the deletes of the input have been flushed.
type spaceGuard struct {
	fs  vfs.FS
	dir string

	becameShort chan struct{} // capacity 1; the compactor receives

	short  atomic.Bool
	margin atomic.Int64
	floor  atomic.Int64 // the margin of the running compactions

	mu          sync.Mutex // protects what follows, and is held to change floor
	running     int
	checkpoints int  // open ones
	halved      bool // a compaction was allowed into the margin while one was open, and none was closed since
}

// spaceCheckBytes is how much a compaction writes between two checks of the disk.
const spaceCheckBytes = 256 << 10

var errCompactionTooLarge = fmt.Errorf("%w: the disk has no space for its output", pebble.ErrCancelledCompaction)

// begin is called when a compaction starts. It may always use half of the free space,
// because a small output may free a full disk. It does not lower the floor of others that
// run: a large one could fill the disk by halves, while small ones start beside it.
// Neither does it lower the floor twice while a checkpoint keeps the inputs on the disk.
func (g *spaceGuard) begin() {
	margin := g.margin.Load()
	floor := margin
	if floor > 0 {
		usage, _ := g.fs.GetDiskUsage(g.dir) // without a measurement there is no floor
		floor = min(floor, int64(usage.AvailBytes/2))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running++; g.running == 1 && !g.halved || floor > g.floor.Load() {
		g.floor.Store(floor)
		g.halved = g.checkpoints > 0 && floor < margin
	}
}

// countCheckpoints is called with 1 when a checkpoint is opened, and with -1 when it is closed.
func (g *spaceGuard) countCheckpoints(change int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.checkpoints += change
	g.halved = g.halved && change > 0
}

// end is called once for each begin.
func (g *spaceGuard) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running--
}

func (g *spaceGuard) check() error {
	floor := g.floor.Load()
	if floor == 0 {
		return nil
	}
	if usage, err := g.fs.GetDiskUsage(g.dir); err == nil && int64(usage.AvailBytes) < floor {
		return errCompactionTooLarge
	}
	return nil
}

// guardedFS checks the disk while a compaction or a blob file rewrite writes.
type guardedFS struct {
	vfs.FS
	guard *spaceGuard
}

func (f guardedFS) Unwrap() vfs.FS { return f.FS }

// MkdirAll keeps the store private whatever the umask is. Pebble asks for 0755.
func (f guardedFS) MkdirAll(dir string, _ os.FileMode) error { return f.FS.MkdirAll(dir, 0o700) }

func (f guardedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category != "pebble-compaction" && category != "pebble-blob-file-rewrite" {
		return f.FS.Create(name, category)
	}
	if err := f.guard.check(); err != nil {
		return nil, err
	}
	file, err := f.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	return &guardedFile{File: file, fs: f, name: name}, nil
}

type guardedFile struct {
	vfs.File
	fs        guardedFS
	name      string
	unchecked int // bytes written since the last check
	canceled  bool
}

// pebbleBufferBytes is the size of Pebble's write buffer. The last write to a file is
// shorter, unless it happens to fill the buffer exactly.
const pebbleBufferBytes = 4 << 10

// Write does not refuse a short write: Pebble panics if the last one to a blob file fails.
func (f *guardedFile) Write(p []byte) (int, error) {
	if f.unchecked += len(p); f.unchecked >= spaceCheckBytes && len(p) >= pebbleBufferBytes {
		f.unchecked = 0
		if err := f.fs.guard.check(); err != nil {
			f.canceled = true
			return 0, err
		}
	}
	return f.File.Write(p)
}

// SyncData skips a canceled file. Pebble closes a file only after a successful sync, and
// an open one keeps its space after it is deleted.
func (f *guardedFile) SyncData() error {
	if f.canceled {
		return nil
	}
	return f.File.SyncData()
}

// Close deletes an incomplete blob file, which Pebble would keep until the next Open.
func (f *guardedFile) Close() error {
	err := f.File.Close()
	if f.canceled && isBlob(f.name) {
		return f.fs.Remove(f.name) // an error in writing its end would stop the store
	}
	return err
}
