// SPDX-License-Identifier: Apache-2.0

// Package host simulates machines for unchanged Go programs: processes, clocks, TCP,
// and disks that lose what was not synced. It needs the runtime of package overlay.
//
// A goroutine belongs to the [Process] that started it. What it asks of packages time,
// net and os then concerns that process's [Machine]. Goroutines outside all processes
// are the simulator's: they have the true clock, links that never fail, and no faults
// of the disk.
//
// The invariant: a goroutine runs until it blocks, and nothing else runs meanwhile. So
// the simulator needs no locks, and a seed decides everything that happens. A million
// operations on locks and channels without a pause are a busy wait, and count as blocking.
package host

import (
	"context"
	"errors"
	"math"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"
)

// kernel is the patched runtime. A file of the overlay sets it.
var kernel interface {
	seed(seed, shuffle uint64)
	hook(hooks)
	heap() uint64
	newGroup(*Process) group
	current() *Process
	// enter moves the calling goroutine to a process, or out of all. It returns the
	// previous one, once the new one runs.
	enter(*Process) *Process
}

// hooks are what the standard library calls.
type hooks struct {
	point  func(pc uintptr)
	panic  func(value any)
	getenv func(key string) (string, bool)
	before func(trap uintptr, args [4]uintptr) syscall.Errno
	after  func(trap uintptr, args [4]uintptr, result uintptr)
	statfs func(*syscall.Statfs_t)
	dial   func(ctx context.Context, d *net.Dialer, network, address string) (net.Conn, error)
	listen func(network, address string) (net.Listener, error)
}

// group is the goroutines of a process, in the runtime.
type group interface {
	Stop(forever bool)
	Continue()
	SetClock(rate float64, offset int64)
	SetPoints(salt, oneIn uint64)
}

// Root is the directory of the simulation. It has the same name in every run, because
// paths affect the order of maps.
const Root = "/proc/self/cwd"

var began time.Time

// Boot begins the simulation in the working directory, which must be empty and on a
// tmpfs: a Disk relies on inode numbers that are not reused.
//
// The order of a map of pointers depends on their addresses. So a run repeats only with
// the same program, arguments and environment, and a directory whose path is as long.
func Boot(seed uint64) error {
	if kernel == nil {
		return errors.New("host: built without the overlay; go test -tags integration ./test/simulation builds the simulator")
	}
	if files, err := os.ReadDir("."); err != nil || len(files) > 0 {
		return errors.Join(errors.New("host: the working directory is not empty"), err)
	}
	kernel.hook(hooks{onPoint, onPanic, getenv, beforeSyscall, afterSyscall, statfs, dial, listen})
	runtime.MemProfileRate = 0 // its samples would draw random numbers, depending on the size of every allocation
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(8 << 30) // programs size their caches by it, and not by this machine
	runtime.GC()
	began = time.Now()
	kernel.seed(seed, []uint64{0, 16, 256}[seed%3])
	go collectGarbage()
	return nil
}

// collectGarbage replaces Go's automatic collections, which would let other goroutines
// run during an allocation.
func collectGarbage() {
	for live := kernel.heap(); ; time.Sleep(50 * time.Millisecond) {
		if kernel.heap() > 2*live+128<<20 {
			runtime.GC()
			live = kernel.heap()
		}
	}
}

// Now returns the true time since Boot.
func Now() time.Duration {
	defer kernel.enter(kernel.enter(nil))
	return time.Since(began)
}

// Outside calls do as the simulator, from the goroutine of any process. It returns when
// that process runs, so never if do has killed it.
func Outside(do func()) {
	defer kernel.enter(kernel.enter(nil))
	do()
}

// Between returns a duration whose logarithm is uniform. The argument u is between 0
// and 1.
func Between(from, to time.Duration, u float64) time.Duration {
	return time.Duration(float64(from) * math.Pow(float64(to)/float64(from), u))
}

// must stops the simulation after an error of the real machine.
func must(err error) {
	if err != nil {
		kernel.enter(nil)
		panic(err)
	}
}
