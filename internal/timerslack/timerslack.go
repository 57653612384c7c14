// SPDX-License-Identifier: Apache-2.0

// Package timerslack lets the kernel wake this program's sleeping threads up to two
// milliseconds late. A program needs only to import it.
//
// One thread of Go's runtime looks for long system calls, every 20 µs while there is
// work, and with Linux' default slack of 50 µs it takes an eighth of the CPU time of a
// member with a single client. It also takes the processor from threads that sync a
// file, which must then wait for another one. With more slack, members serve a lone
// client faster, and a cluster writes more.
//
// A thread that syncs a file then keeps its processor for longer, while a core is idle.
// So on small machines the program gets one processor more than there are cores.
package timerslack

import (
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	slack         = 2_000_000 // ns
	kernelDefault = 50_000

	// fewCores is the largest machine that gets a spare processor. Setting GOMAXPROCS on
	// larger ones would keep Go from following the CPU limit of the control group.
	fewCores = 2

	// executed in the environment says that the program was executed again. The
	// slack alone does not: a sandbox may forget it.
	executed = "TIMERSLACK_SET"
)

// Threads inherit the slack from the one that creates them, and the runtime creates
// its own before any package is initialized. So the program executes itself again. If
// that fails, or if somebody else has set a slack, such as systemd's TimerSlackNSec=,
// it goes on with what it has.
func init() {
	if os.Getenv(executed) == "" {
		executeAgain()
		return
	}
	_ = os.Unsetenv(executed) // fails only for invalid names
	if os.Getenv("GOMAXPROCS") == "" && runtime.NumCPU() <= fewCores {
		runtime.GOMAXPROCS(runtime.NumCPU() + 1)
	}
}

func executeAgain() {
	if current, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || current != kernelDefault {
		return
	}
	program, err := os.Executable()
	if err != nil || unix.Prctl(unix.PR_SET_TIMERSLACK, slack, 0, 0, 0) != nil {
		return
	}
	_ = syscall.Exec(program, os.Args, append(os.Environ(), executed+"=1"))
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, kernelDefault, 0, 0, 0) // as for the other threads
}
