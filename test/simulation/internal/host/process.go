// SPDX-License-Identifier: Apache-2.0

package host

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"
)

// Why a process has ended, unless its main function returned.
var (
	ErrKilled   = errors.New("killed")
	ErrPowerOff = errors.New("power loss")
	ErrPanic    = errors.New("panic")
)

// Process is a running program.
type Process struct {
	Machine *Machine
	// Dir is the machine's disk. Each process has another path to it, because Pebble
	// remembers the paths that it has locked, and a killed process unlocks nothing.
	Dir string

	group    group
	env      map[string]string
	pauses   int
	delays   *Delays
	delaying int           // calls of Delay that have not ended
	done     chan struct{} // closed when it has ended
	err      error
}

var processCount int

// Start switches the machine on if it is off, and runs main in a new process. All its
// goroutines end when main returns.
func (m *Machine) Start(env map[string]string, main func(*Process) error) *Process {
	defer kernel.enter(kernel.enter(nil))
	m.off = false
	processCount++
	p := &Process{Machine: m, Dir: filepath.Join(Root, fmt.Sprint(m.Name, ".", processCount)), env: env, done: make(chan struct{})}
	must(os.Symlink(m.Name, p.Dir))
	p.group = kernel.newGroup(p)
	p.group.SetClock(m.rate, int64(m.offset))
	m.processes = append(m.processes, p)
	p.Go(func() {
		err := main(p)
		Outside(func() { p.end(err) })
	})
	return p
}

// Go starts a goroutine in the process.
func (p *Process) Go(do func()) {
	go func() {
		kernel.enter(p)
		do()
	}()
}

// Current returns the process of the calling goroutine, or nil.
func Current() *Process { return kernel.current() }

// Done is closed when the process has ended.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process has not ended. It may be paused.
func (p *Process) Running() bool { return p != nil && slices.Contains(p.Machine.processes, p) }

// Err returns why the process has ended.
func (p *Process) Err() error { return p.err }

// Kill ends the process at once. The next one finds all that it has written.
func (p *Process) Kill() { Outside(func() { p.end(ErrKilled) }) }

func (p *Process) end(cause error) {
	if !p.Running() {
		return
	}
	p.Machine.processes = slices.DeleteFunc(p.Machine.processes, func(o *Process) bool { return o == p })
	p.err = cause
	p.group.Stop(true)
	closeSockets(p)
	closeFiles(p)
	close(p.done)
}

// Pause stops all goroutines, as SIGSTOP does. The clock and the kernel go on.
func (p *Process) Pause() (resume func()) {
	p.pauses++
	p.group.Stop(false)
	return func() {
		p.pauses--
		if p.pauses == 0 {
			p.group.Continue()
		}
	}
}

// Delays makes single goroutines late, at operations on locks and channels.
type Delays struct {
	Salt     uint64        // selects the places in the code
	OneIn    uint64        // one in so many places is selected
	Chance   float64       // that a goroutine waits at a selected place
	Longest  time.Duration // of these waits
	Packages []string      // prefixes of the functions whose places count
	Callers  []string      // if there are any, a place counts only below a function with such a prefix
	Warmup   time.Duration // places that are visited so soon are never delayed, which leaves the rare paths

	ended   chan struct{} // closed when all goroutines go on
	passed  int           // places of any kind
	instant time.Duration // when passed was last a multiple of spinLimit
	begun   time.Duration
	usual   map[uintptr]bool // the places of the warm-up
}

// spinLimit is the number of places at one instant from which a goroutine counts as
// busy-waiting for a delayed one. It must be delayed too, or the clock stands still.
const spinLimit = 20_000

// Delay replaces the delays of the process, until end is called.
func (p *Process) Delay(d Delays) (end func()) {
	d.ended, d.begun, d.usual = make(chan struct{}), Now(), map[uintptr]bool{}
	p.delays = &d
	p.delaying++
	p.group.SetPoints(0, 1)
	return func() {
		close(d.ended)
		d.Chance = 0
		time.AfterFunc(time.Nanosecond, func() { // a goroutine may busy-wait until the others have run
			p.delaying--
			if p.delaying == 0 {
				p.group.SetPoints(0, 0)
			}
		})
	}
}

func onPoint(pc uintptr) {
	d := kernel.current().delays
	d.passed++
	if d.passed%spinLimit == 0 {
		d.breakSpin()
		return
	}
	if rand.NewPCG(d.Salt, uint64(pc)).Uint64()%d.OneIn != 0 {
		return
	}
	defer kernel.enter(kernel.enter(nil))
	counts := inAny(pc, d.Packages)
	if counts && Now()-d.begun < d.Warmup {
		d.usual[pc] = true
	}
	if counts && !d.usual[pc] && rand.Float64() < d.Chance && (d.Callers == nil || calledBy(d.Callers)) {
		sleep(Between(d.Longest/100, d.Longest, rand.Float64()), d.ended)
	}
}

var functionNames = map[uintptr]string{}

// inAny reports whether the function of a return address has one of the prefixes.
func inAny(pc uintptr, prefixes []string) bool {
	name, known := functionNames[pc]
	if !known {
		name = runtime.FuncForPC(pc - 1).Name()
		functionNames[pc] = name
	}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

func calledBy(prefixes []string) bool {
	var stack [32]uintptr
	return slices.ContainsFunc(stack[:runtime.Callers(2, stack[:])], func(pc uintptr) bool { return inAny(pc, prefixes) })
}

func (d *Delays) breakSpin() {
	defer kernel.enter(kernel.enter(nil))
	if Now() == d.instant {
		time.Sleep(d.Longest / 10)
	}
	d.instant = Now()
}

// sleep waits for a duration, or until a channel is closed.
func sleep(d time.Duration, until <-chan struct{}) {
	select {
	case <-time.After(d):
	case <-until:
	}
}

// onPanic ends the process of a goroutine that has panicked. It does not return.
func onPanic(value any) {
	p := kernel.enter(nil)
	p.end(fmt.Errorf("%w: %v\n%s", ErrPanic, value, debug.Stack()))
	kernel.enter(p)
}

func getenv(key string) (string, bool) {
	if strings.HasPrefix(key, "SSL_CERT_") { // the real machine's certificates would change the run
		return os.DevNull, true
	}
	value, found := kernel.current().env[key]
	return value, found
}
