// SPDX-License-Identifier: Apache-2.0

package host

import (
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	sectorBytes = 4096
	// syncTime is the mean time of a sync on a good disk.
	syncTime = 200 * time.Microsecond
	// errorTime is the time of a call that fails. Pebble repeats it without a pause, which
	// would stop the clock.
	errorTime = 5 * time.Millisecond
	// syncBytes is how much a throttled disk transfers in the time of a sync.
	syncBytes = 16 << 10
)

// Disk is a directory of real files, with a record of what is durable (durable.go).
type Disk struct {
	Dir string
	// Tears makes a power loss keep half of the unsynced sectors, and these small.
	// Otherwise most power losses keep a short write whole, or none of it.
	Tears bool
	// HidesHoles makes the file system lack SEEK_DATA and SEEK_HOLE.
	HidesHoles bool

	inodes  []*inode // by number; a map would allocate differently from run to run
	dirents []dirent // the names that are durable
	entries []entry  // the paths that they form
	ordered bool     // names become durable in the order of their changes

	faults []*DiskFault
	alarms []*alarm
	space
}

// DiskFault is a way in which a disk is unwell.
type DiskFault struct {
	Path      string        // it affects only files whose path contains this
	Slow      time.Duration // mean time of a sync
	Throttled bool          // it takes that long for each 16 KiB, also of reads
	Hangs     bool
	Fails     syscall.Errno // of each write and sync
	SyncsOnly bool          // writes succeed, as they do into the page cache
	Creations bool          // only bind and open with O_CREAT fail, as without free inodes; it needs an empty Path
	Spares    int           // so many calls before the first that fails
	Once      bool          // only that one fails
	Full      syscall.Errno // of each write that needs a new block

	ended chan struct{} // closed when it heals
}

// alarm is called before some change of the disk.
type alarm struct {
	left    int
	syncs   bool // only they count
	matches func(name string) bool
	call    func()
}

func newDisk(dir string) *Disk {
	must(os.Mkdir(dir, 0o700))
	return &Disk{Dir: dir, ordered: rand.IntN(3) == 0}
}

// Inject adds a fault until heal is called.
func (d *Disk) Inject(f DiskFault) (heal func()) {
	f.ended = make(chan struct{})
	d.faults = append(d.faults, &f)
	return func() {
		close(f.ended)
		d.faults = slices.DeleteFunc(d.faults, func(o *DiskFault) bool { return o == &f })
	}
}

// BeforeChange calls do before the n-th write or sync from now on of a file whose path
// matches. The path is empty for changes of names.
func (d *Disk) BeforeChange(n int, matches func(path string) bool, do func()) (disarm func()) {
	return d.arm(&alarm{left: n, matches: matches, call: do})
}

// BeforeSync is BeforeChange for syncs alone.
func (d *Disk) BeforeSync(n int, matches func(path string) bool, do func()) (disarm func()) {
	return d.arm(&alarm{left: n, syncs: true, matches: matches, call: do})
}

func (d *Disk) arm(a *alarm) (disarm func()) {
	d.alarms = append(d.alarms, a)
	return func() { d.alarms = slices.DeleteFunc(d.alarms, func(o *alarm) bool { return o == a }) }
}

// faultsOf returns the faults that affect a file now.
func (d *Disk) faultsOf(file *inode) []*DiskFault {
	return slices.DeleteFunc(slices.Clone(d.faults), func(f *DiskFault) bool { return !strings.Contains(file.name(), f.Path) })
}

// change waits until the disk accepts a change, and returns its error.
func (d *Disk) change(p *Process, file *inode) syscall.Errno { return d.accept(p, file, false) }

func (d *Disk) accept(p *Process, file *inode, sync bool) syscall.Errno {
	for _, a := range slices.Clone(d.alarms) {
		if a.left > 0 && (sync || !a.syncs) && a.matches(file.name()) {
			a.left--
			if a.left == 0 {
				a.call()
			}
		}
	}
	for _, f := range d.faultsOf(file) {
		if f.Hangs {
			<-f.ended
		}
	}
	p.awaitTurn()
	return d.failure(file, false)
}

// failure returns the error of a call that has reached the disk.
func (d *Disk) failure(file *inode, sync bool) syscall.Errno {
	return d.failureBy(file, func(f *DiskFault) bool { return f.SyncsOnly == sync && !f.Creations })
}

// create returns the error of a call that may create a file or a socket.
func (d *Disk) create() syscall.Errno {
	return d.failureBy(nil, func(f *DiskFault) bool { return f.Creations })
}

func (d *Disk) failureBy(file *inode, applies func(*DiskFault) bool) syscall.Errno {
	for _, f := range d.faultsOf(file) {
		if f.Fails == 0 || !applies(f) {
			continue
		}
		f.Spares--
		if f.Spares == -1 || f.Spares < 0 && !f.Once {
			time.Sleep(errorTime)
			return f.Fails
		}
	}
	return 0
}

// awaitTurn blocks the simulator's code on a goroutine of the process while that is
// paused, and forever if it has ended.
func (p *Process) awaitTurn() { kernel.enter(kernel.enter(p)) }

func (d *Disk) write(p *Process, file *inode, fd int, end int64) syscall.Errno {
	if err := d.change(p, file); err != 0 {
		return err
	}
	for _, f := range d.faultsOf(file) {
		if f.Full != 0 && growth(fd, end) > 0 {
			time.Sleep(errorTime)
			return f.Full
		}
	}
	if !d.allocate(fd, end) {
		time.Sleep(errorTime)
		return syscall.ENOSPC
	}
	return 0
}

// sync makes durable what was written before the call. If it fails, the writes stay
// readable, but no later sync stores them, as on Linux.
func (d *Disk) sync(p *Process, file *inode, fd int) syscall.Errno {
	if err := d.accept(p, file, true); err != 0 {
		return err
	}
	dirty, upTo := file.dirty, file.cleaned+len(file.dirty)
	time.Sleep(syncTime/2 + rand.N(syncTime))
	bytes := 0
	for _, s := range dirty {
		bytes += s.length
	}
	if d.size > 0 {
		time.Sleep(time.Second * time.Duration(bytes) / smallDiskRate)
	}
	for _, f := range d.faultsOf(file) {
		switch {
		case f.Throttled:
			sleep(f.Slow*time.Duration(bytes)/syncBytes, f.ended)
		case f.Slow > 0:
			sleep(rand.N(2*f.Slow), f.ended)
		}
	}
	if !p.Running() {
		return 0
	}
	dirty = file.takeDirty(upTo)
	if err := d.failure(file, true); err != 0 {
		return err
	}
	if file.mode.IsDir() {
		d.syncDirectory(file)
		return 0
	}
	file.persist(fd, dirty)
	return 0
}

// read takes at most the time of a sync: Pebble reads up to 256 KiB at once.
func (d *Disk) read(file *inode, bytes int) {
	for _, f := range d.faultsOf(file) {
		if f.Throttled {
			sleep(f.Slow*time.Duration(min(bytes, syncBytes))/syncBytes, f.ended)
		}
	}
}

func sizeOf(fd int) int64 {
	var s syscall.Stat_t
	must(syscall.Fstat(fd, &s))
	return s.Size
}

// WriteFile writes a durable file, as the administrator of the machine.
func (d *Disk) WriteFile(path, text string) {
	must(os.WriteFile(filepath.Join(d.Dir, path), []byte(text), fs.FileMode(0o600)))
	d.persistFile(path)
}
