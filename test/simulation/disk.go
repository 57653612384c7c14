// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// disk is a machine's disk. A crash loses what was not synced: all of it, or
// parts, as real disks do.
//
// Pebble's files lie in its own file system in memory. The raft log would be
// slow there, because each sync copies the whole file, so its files are kept
// here, with what a crash may undo.
type disk struct {
	power sync.RWMutex // read-locked by each change; a crash stops them all at one moment
	state *vfs.MemFS

	mu      sync.Mutex
	files   map[string]*file // of package raft
	slow    time.Duration    // how long a sync takes on average
	limited bool             // it takes as long for each syncBytes instead
	healed  chan struct{}    // closed when the disk is fast again; valid while slow is not zero
	hangs   int              // active faults of this kind
	hung    chan struct{}    // closed when the disk goes on; valid while hangs is not zero
	resumed time.Time        // when it last did
	fails   error            // of each write and sync
	left    map[work]int     // until onCrash is called; missing: never
	onCrash func()
}

// work is what a disk is asked for.
type work int

const (
	anyWrite  work = iota // or sync
	voteWrite             // of a term or a vote
)

func newDisk() *disk {
	return &disk{state: vfs.NewCrashableMem(), files: map[string]*file{}, left: map[work]int{}}
}

// crash returns the disk as the machine finds it when it is on again. Who still
// writes to the old one is a process that does not exist any more.
func (d *disk) crash(rng *rand.Rand) *disk {
	return d.next([]int{0, 50, 100}[rng.IntN(3)], rng)
}

// kill returns the disk as the next process finds it: the kernel has kept
// everything that was written.
func (d *disk) kill() *disk { return d.next(100, rand.New(rand.NewPCG(0, 0))) }

// next returns the disk with a part of the unsynced writes, in percent.
func (d *disk) next(kept int, rng *rand.Rand) *disk {
	d.power.Lock()
	defer d.power.Unlock()
	next := &disk{state: d.state.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: rng}), files: map[string]*file{}, left: map[work]int{}}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(d.files)) {
		if f := d.files[name]; f.named || rng.IntN(100) < kept {
			next.files[name] = f.crash(next, kept, rng)
		}
	}
	return next
}

// throttle gives the disk little bandwidth until heal is called.
func (d *disk) throttle(slow time.Duration) (heal func()) {
	heal = d.setFault(slow, nil)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.limited = true
	return heal
}

// setFault makes the disk slow, or fail, until heal is called.
func (d *disk) setFault(slow time.Duration, fails error) (heal func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fastLocked()
	d.slow, d.limited, d.healed, d.fails = slow, false, make(chan struct{}), fails
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.fastLocked()
		d.fails = nil
	}
}

func (d *disk) fastLocked() {
	if d.slow > 0 {
		close(d.healed)
		d.slow = 0
	}
}

// hang stops all writes and syncs until resume is called.
func (d *disk) hang() (resume func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hangs++; d.hangs == 1 {
		d.hung = make(chan struct{})
	}
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.hangs--; d.hangs == 0 {
			close(d.hung)
			d.resumed = time.Now()
		}
	}
}

// hungSince reports whether the disk has hung since a point in time.
func (d *disk) hungSince(t time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.hangs > 0 || d.resumed.After(t)
}

// crashAt calls crash at the n-th work of a kind, before that is done.
func (d *disk) crashAt(kind work, n int, crash func()) (disarm func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.left[kind], d.onCrash = n, crash
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.left, kind)
	}
}

// count calls onCrash if the time has come.
func (d *disk) count(kind work) {
	d.mu.Lock()
	left, armed := d.left[kind]
	if armed {
		d.left[kind]--
	}
	crash := d.onCrash
	d.mu.Unlock()
	if armed && left == 1 {
		crash()
	}
}

// release ends all faults, so that a process that does not exist any more can
// end.
func (d *disk) release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hangs > 0 {
		close(d.hung)
		d.hangs = math.MinInt // who ends a fault later has no effect
	}
	d.fastLocked()
	d.fails = nil
	clear(d.left)
}

// write takes the time of a write, and returns its error.
func (d *disk) write() error { return d.wait(nil) }

// sync takes the time to sync some bytes, and returns its error.
func (d *disk) sync(bytes int) error { return d.wait(&bytes) }

func (d *disk) wait(sync *int) error {
	d.count(anyWrite)
	d.mu.Lock()
	hangs, hung, limited := d.hangs > 0, d.hung, d.limited
	d.mu.Unlock()
	if hangs {
		<-hung
	}
	if sync != nil {
		time.Sleep(syncTime/2 + rand.N(syncTime))
		if limited {
			d.drag(float64(*sync) / syncBytes)
		} else {
			d.drag(2 * rand.Float64())
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.fails
}

// read takes the time to read some bytes, at most that of a sync: Pebble reads up to
// 256 KiB at once, and no disk needs 20 s for that.
func (d *disk) read(bytes int) { d.drag(min(float64(bytes)/syncBytes, 1)) }

// syncBytes is how much a slow disk transfers in the time of a sync.
const syncBytes = 16 << 10

// drag takes the time of some syncs of a slow disk.
func (d *disk) drag(syncs float64) {
	d.mu.Lock()
	slow, healed := d.slow, d.healed
	d.mu.Unlock()
	if slow == 0 {
		return
	}
	select {
	case <-time.After(time.Duration(syncs * float64(slow))):
	case <-healed:
	}
}

// syncTime is the mean time of a sync on a good disk.
const syncTime = 200 * time.Microsecond

// file is a file of package raft.
type file struct {
	disk *disk

	mu    sync.Mutex
	data  []byte
	undo  []write // since the last sync, oldest first
	named bool    // its name is durable; under disk.mu
}

// write is what a write has replaced.
type write struct {
	offset int
	old    []byte
}

func (f *file) crash(next *disk, kept int, rng *rand.Rand) *file {
	f.mu.Lock()
	defer f.mu.Unlock()
	after := &file{disk: next, data: slices.Clone(f.data), named: true}
	for _, w := range slices.Backward(f.undo) {
		if rng.IntN(100) < kept {
			continue
		}
		copy(after.data[w.offset:], w.old)
	}
	return after
}

func (f *file) ReadAt(b []byte, offset int64) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if offset >= int64(len(f.data)) {
		return 0, io.EOF
	}
	n := copy(b, f.data[offset:])
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

func (f *file) WriteAt(b []byte, offset int64) (int, error) {
	if err := f.disk.write(); err != nil {
		return 0, err
	}
	f.disk.power.RLock()
	defer f.disk.power.RUnlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if end := int(offset) + len(b); end > len(f.data) {
		f.data = append(f.data, make([]byte, end-len(f.data))...)
	}
	for done := 0; done < len(b); { // a crash may tear a write between two sectors
		at := int(offset) + done
		n := min(len(b)-done, sectorBytes-at%sectorBytes)
		f.undo = append(f.undo, write{offset: at, old: slices.Clone(f.data[at : at+n])})
		copy(f.data[at:], b[done:done+n])
		done += n
	}
	return len(b), nil
}

const sectorBytes = 4096

func (f *file) Sync() error {
	f.mu.Lock()
	bytes := 0
	for _, w := range f.undo {
		bytes += len(w.old)
	}
	f.mu.Unlock()
	if err := f.disk.sync(bytes); err != nil {
		return err
	}
	f.disk.power.RLock()
	defer f.disk.power.RUnlock()
	f.mu.Lock()
	f.undo = nil
	f.mu.Unlock()
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	f.named = true
	return nil
}

func (f *file) Close() error { return nil }

// errFull is the error of a disk without space.
var errFull = fmt.Errorf("write: %w", syscall.ENOSPC)

// errBroken is the error of a broken disk.
var errBroken = fmt.Errorf("write: %w", syscall.EIO)
