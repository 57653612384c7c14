// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// SpaceGuard cancels Pebble compactions that would fill the disk. A compaction frees its
// input only when its whole output is written, and the size of that is not known ahead:
// it is small once the deletes of the input have been flushed.
type SpaceGuard struct {
	fs  vfs.FS
	dir string

	becameShort chan struct{} // capacity 1

	short  atomic.Bool
	margin atomic.Int64
	floor  atomic.Int64 // the free space below which the running compactions are canceled

	written   atomic.Int64 // the bytes that compactions have written since the last time that none ran
	tooLittle atomic.Int64 // the free space that the last canceled compaction had, its output included

	mu          sync.Mutex // protects what follows, and is held to change floor
	running     int
	checkpoints int  // the number of open checkpoints
	halved      bool // the floor was lowered while a checkpoint was open, and no checkpoint was closed since
}

// spaceCheckBytes is how much a compaction writes between two checks of the disk.
const spaceCheckBytes = 256 << 10

// ErrCompactionTooLarge is the error of a canceled Pebble compaction or blob file rewrite.
var ErrCompactionTooLarge = fmt.Errorf("%w: the disk has no space for its output", pebble.ErrCancelledCompaction)

// NewSpaceGuard returns a guard for the store in a directory, with the settings of Set.
// BecameShort does not report the initial setting: Pebble looks for garbage when it opens.
func NewSpaceGuard(disk vfs.FS, dir string, margin int64, short bool) *SpaceGuard {
	g := &SpaceGuard{fs: disk, dir: dir, becameShort: make(chan struct{}, 1)}
	g.margin.Store(margin)
	g.short.Store(short)
	return g
}

// Set changes the free bytes that compactions leave, and whether the disk is short of space.
func (g *SpaceGuard) Set(margin int64, short bool) {
	g.margin.Store(margin)
	if was := g.short.Swap(short); short && !was {
		select {
		case g.becameShort <- struct{}{}:
		default:
		}
	}
}

// Short reports whether the disk is short of space.
func (g *SpaceGuard) Short() bool { return g.short.Load() }

// BecameShort returns a channel that has a token after Short has become true.
func (g *SpaceGuard) BecameShort() <-chan struct{} { return g.becameShort }

// Begin is called when a compaction starts. A compaction may always use half of the free
// space, because a small output may free a full disk.
//
// Begin does not lower the floor while another compaction runs: a large one could fill the
// disk by halves, while small ones start beside it. Nor does it lower the floor twice while
// an open checkpoint keeps the inputs of compactions on the disk.
func (g *SpaceGuard) Begin() {
	margin := g.margin.Load()
	floor := margin
	if floor > 0 {
		usage, _ := g.fs.GetDiskUsage(g.dir) // without a measurement there is no floor
		floor = min(floor, int64(usage.AvailBytes/2))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running++
	if g.running == 1 {
		g.written.Store(0)
	}
	if g.running == 1 && !g.halved || floor > g.floor.Load() {
		g.floor.Store(floor)
		g.halved = g.checkpoints > 0 && floor < margin
	}
}

// CountCheckpoints is called with 1 when a checkpoint is opened, and with -1 when it is closed.
func (g *SpaceGuard) CountCheckpoints(change int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.checkpoints += change
	g.halved = g.halved && change > 0
}

// End is called once for each Begin.
func (g *SpaceGuard) End() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running--
}

// HasGrown reports whether the disk has a margin more free space than the last canceled
// compaction had. What the deletion of that compaction's output frees does not count.
func (g *SpaceGuard) HasGrown() bool {
	usage, err := g.fs.GetDiskUsage(g.dir)
	return err == nil && int64(usage.AvailBytes) > g.tooLittle.Load()+g.margin.Load()
}

func (g *SpaceGuard) check() error {
	floor := g.floor.Load()
	if floor == 0 {
		return nil
	}
	if usage, err := g.fs.GetDiskUsage(g.dir); err == nil && int64(usage.AvailBytes) < floor {
		g.tooLittle.Store(int64(usage.AvailBytes) + g.written.Load())
		return ErrCompactionTooLarge
	}
	return nil
}

// guardedFS checks the disk while a compaction or a blob file rewrite writes.
type guardedFS struct {
	vfs.FS
	guard *SpaceGuard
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
	f.unchecked += len(p)
	if f.unchecked >= spaceCheckBytes && len(p) >= pebbleBufferBytes {
		f.unchecked = 0
		if err := f.fs.guard.check(); err != nil {
			f.canceled = true
			return 0, err
		}
	}
	f.fs.guard.written.Add(int64(len(p)))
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
