// SPDX-License-Identifier: Apache-2.0

// Package overlay patches Go's standard library for the simulator, through the flag
// -overlay of go build. The installed Go stays as it is.
//
// The patched runtime runs one goroutine at a time, and preempts only a busy wait. All its
// random choices follow from one seed, and its clock jumps to the next timer when all
// goroutines wait. Goroutines belong to simulated processes, which package host stops,
// delays and gives a clock, a disk and a network.
//
// The clock of testing/synctest cannot do this: it stands still while a goroutine
// waits for a mutex, and Pebble and raft-wal hold mutexes while the disk works.
package overlay

import (
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// release is the one for which the patch is written. Another may accept all edits, and
// still fail to compile them or to repeat a run.
const release = "go1.27"

// ErrVersion is returned for a Go that the patch does not fit.
var ErrVersion = errors.New("the simulator's runtime patch does not fit this Go; use the version in go.mod, or adapt test/simulation/internal/overlay")

//go:embed std
var added embed.FS

// edit replaces text that occurs once in a file of the standard library. An @ in the
// replacement stands for the old text.
type edit struct{ file, old, replacement string }

var edits = []edit{
	// One processor, no preemption by time, and a clock that jumps.
	{"runtime/proc.go", `const haveSysmon = GOARCH != "wasm"`, "const haveSysmon = false"},
	{"runtime/proc.go", "if procresize(procs) != nil {", "procs = 1; @"},
	{"runtime/proc.go", "func dolockOSThread() {", "@ if true { return };"}, // a second thread would change the addresses in the heap
	{"runtime/proc.go", "func dounlockOSThread() {", "@ if true { return };"},
	{"runtime/proc.go", "gp, otherReady := beforeIdle(now, pollUntil)", "if pollUntil != 0 { faketime = max(faketime, pollUntil); goto top }; @"},
	{"runtime/proc.go", "if netpollinited() && netpollAnyWaiters() && sched.lastpoll.Load() != 0 && sched.pollingNet.Swap(1) == 0 {",
		"if poll := SimPoll; poll && netpollinited() && netpollAnyWaiters() {"},
	{"runtime/proc.go", "sched.pollingNet.Store(0)", "SimPoll = !list.empty()"},
	{"runtime/time_fake.go", "= 1257894000000000000", "= 1893456000000000000"}, // 2030
	{"runtime/time_fake.go", "if !(fd == 1 || fd == 2) {", "if true {"},        // no binary headers in the output
	{"syscall/time_fake.go", "const faketime = true", "const faketime = false"},

	// Random numbers.
	{"runtime/rand.go", "globalRand.state.Init(*seed)", "clear(seed[:]); @"},
	{"runtime/rand.go", "func rand() uint64 {", "@ if gp := getg(); gp == gp.m.curg { return simNext() };"},
	{"runtime/rand.go", "func cheaprand() uint32 {", "@ if gp := getg(); gp == gp.m.curg { return uint32(simNext()) };"},
	{"runtime/proc.go", "pp.runq[t%uint32(len(pp.runq))].set(gp)\n\t\tatomic.StoreRel(&pp.runqtail, t+1)", "@; simOvertake(pp, h, t)"},
	{"crypto/internal/sysrand/rand.go", `"os"`, `@; "runtime"`},
	{"crypto/internal/sysrand/rand.go", "func Read(b []byte) {", "@ for i := range b { b[i] = byte(runtime.SimRandom()) }; if true { return };"},

	// Processes.
	{"runtime/runtime2.go", "valgrindStackID uintptr", "@; simProcess *SimProcess"},
	{"runtime/proc.go", "newg.runningCleanups.Store(false)", "@; newg.simProcess = nil"},
	{"runtime/proc.go", "newg.bubble = callergp.bubble", "@; newg.simProcess = callergp.simProcess"},
	{"runtime/proc.go", "if tryWakeP {", "if p := gp.simProcess; p != nil && p.stopped { p.parked.pushBack(gp); goto top }; @"},
	{"runtime/panic.go", "preprintpanics(&p)", "if gp.simProcess != nil { SimHooks.Panic(e) }; @"},
	{"syscall/env_unix.go", "func Getenv(key string) (value string, found bool) {", "@ if runtime.SimCurrent() != nil { return runtime.SimHooks.Getenv(key) };"},
	{"os/signal/signal.go", "func Notify(c chan<- os.Signal, sig ...os.Signal) {", "@ if true { return };"},
	{"os/signal/signal.go", "func Stop(c chan<- os.Signal) {", "@ if true { return };"},
	{"os/proc.go", "func Exit(code int) {", `@ if runtime.SimCurrent() != nil { panic("os.Exit") };`},
	{"os/exec.go", "func Getpid() int { return syscall.Getpid() }", "func Getpid() int { return 1 }"},

	// Their clocks. The tickers of a dead process stop.
	{"runtime/time.go", "return time_now()", "return simWallClock()"},
	{"runtime/time.go", "\t}\n\treturn nanotime()\n}\n\n//go:linkname time_runtimeIsBubbled", "\t}\n\treturn gp.simProcess.now()\n}\n\n//go:linkname time_runtimeIsBubbled"},
	{"runtime/time.go", "type timer struct {", "@ simProcess *SimProcess;"},
	{"runtime/time.go", "when := now + ns", "when := now + gp.simProcess.span(ns)"},
	{"runtime/time.go", "t.modify(when, period, f, arg, 0)", "p := getg().simProcess; t.simProcess, when, period = p, p.instant(when), p.span(period); @"},
	{"runtime/time.go", "return t.reset(when, period)", "p := getg().simProcess; when, period = p.instant(when), p.span(period); @"},
	{"runtime/time.go", "delay := now - t.when\n\tif t.period > 0 {", "delay := now - t.when\n\tif t.period > 0 && (t.simProcess == nil || !t.simProcess.dead) {"},
	{"runtime/time.go", "f(arg, seq, delay)\n\n\tif t.isChan", "outer := getg().simProcess; getg().simProcess = t.simProcess; f(arg, seq, delay); getg().simProcess = outer\n\n\tif t.isChan"},

	// The places at which a goroutine may be delayed.
	{"sync/mutex.go", `isync "internal/sync"`, `@; "runtime"`},
	{"sync/mutex.go", "func (m *Mutex) Lock() {", "//go:noinline\n@ runtime.SimPoint();"},
	{"sync/mutex.go", "func (m *Mutex) Unlock() {\n\tm.mu.Unlock()", "//go:noinline\n@; runtime.SimPoint()"},
	{"sync/rwmutex.go", `"internal/race"`, `@; "runtime"`},
	{"sync/rwmutex.go", "func (rw *RWMutex) RLock() {", "//go:noinline\n@ runtime.SimPoint();"},
	{"sync/rwmutex.go", "func (rw *RWMutex) Lock() {", "@ runtime.SimPoint();"},
	{"runtime/chan.go", "//go:nosplit\nfunc chansend1(c *hchan, elem unsafe.Pointer) {", "@ SimPoint();"},
	{"runtime/chan.go", "chanrecv(c, elem, true)\n}", "chanrecv(c, elem, true); SimPoint()\n}"},
	{"runtime/select.go", "block bool) (int, bool) {", "@ SimPoint();"},
	{"runtime/select.go", "return casi, recvOK", "SimPoint(); @"},

	// Speed.
	{"runtime/mem_linux.go", "setVMAName(p, n, vmaName)\n\n\t//", "madvise(v, n, _MADV_HUGEPAGE); @"},
	{"runtime/stack.go", "var startingStackSize uint32 = fixedStack", "var startingStackSize uint32 = 8 << 10"},
	{"runtime/proc.go", "newg = malg(stackMin)", "newg = malg(int32(startingStackSize))"},
	{"crypto/ecdh/x25519.go", "func x25519ScalarMult(dst, scalar, point []byte) {", "@ for i := range 32 { dst[i] = scalar[i] ^ point[i] }; if true { return };"}, // nobody eavesdrops
	{"crypto/ecdsa/ecdsa.go", "func SignASN1(", "func simSign("},
	{"crypto/ecdsa/ecdsa.go", "func VerifyASN1(pub *PublicKey, hash, sig []byte) bool {", "@ if simSigned[simSignature(pub, hash, sig)] { return true };"},
	{"os/file_unix.go", "pollable := kind == kindOpenFile || ", "pollable := "},

	// Their disks and networks.
	{"syscall/syscall_linux.go", "func Syscall(trap, a1, a2, a3 uintptr) (r1, r2 uintptr, err Errno) {", "@ if true { return simSyscall(trap, a1, a2, a3, 0, 0, 0) };"},
	{"syscall/syscall_linux.go", "func Syscall6(trap, a1, a2, a3, a4, a5, a6 uintptr) (r1, r2 uintptr, err Errno) {", "@ if true { return simSyscall(trap, a1, a2, a3, a4, a5, a6) };"},
	{"net/dial.go", "func (d *Dialer) DialContext(ctx context.Context, network, address string) (Conn, error) {",
		`@ if network != "unix" { ctx, cancel := d.dialCtx(ctx); defer cancel(); return SimHooks.Dial(ctx, d, network, address) };`},
	{"net/dial.go", "func (lc *ListenConfig) Listen(ctx context.Context, network, address string) (Listener, error) {",
		`@ if network != "unix" { return SimHooks.Listen(network, address) };`},
}

// Files returns the content of the changed and added files by their paths. The module
// is this project's root.
func Files(goroot, module string) (map[string]string, error) {
	version, _ := os.ReadFile(filepath.Join(goroot, "VERSION")) // a development tree has none
	if name, _, _ := strings.Cut(string(version), "\n"); !strings.HasPrefix(name, release+".") {
		return nil, fmt.Errorf("%w: it is %q, not %s", ErrVersion, name, release)
	}
	src := filepath.Join(goroot, "src")
	files := map[string]string{}
	for _, e := range edits {
		path := filepath.Join(src, e.file)
		if _, read := files[path]; !read {
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			files[path] = string(text)
		}
		if n := strings.Count(files[path], e.old); n != 1 {
			return nil, fmt.Errorf("%w: %s contains %q %d times", ErrVersion, path, e.old, n)
		}
		files[path] = strings.Replace(files[path], e.old, strings.Replace(e.replacement, "@", e.old, 1), 1)
	}
	for name, dir := range map[string]string{
		"runtime": src, "syscall": src, "net": src, "ecdsa": filepath.Join(src, "crypto"),
		"host": filepath.Join(module, "test", "simulation", "internal"),
	} {
		text, err := added.ReadFile("std/" + name + ".go.txt")
		if err != nil {
			return nil, err
		}
		files[filepath.Join(dir, name, "zsimulation.go")] = string(text)
	}
	return files, nil
}

// Write stores files in a directory, and returns the argument of -overlay.
func Write(dir string, files map[string]string) (string, error) {
	replace := map[string]string{}
	for path, text := range files {
		replace[path] = filepath.Join(dir, strings.ReplaceAll(path, string(filepath.Separator), "_"))
		if err := os.WriteFile(replace[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	list := filepath.Join(dir, "overlay.json")
	return list, os.WriteFile(list, text, 0o600)
}
