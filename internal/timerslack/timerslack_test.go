// SPDX-License-Identifier: Apache-2.0

package timerslack

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

const printSlack = "TIMERSLACK_TEST"

// TestMain lets the test binary print the slack of a new thread and its arguments, or
// its number of processors.
func TestMain(m *testing.M) {
	if os.Getenv(printSlack) == "" {
		os.Exit(m.Run())
	}
	if os.Getenv(printSlack) == "processors" {
		println(runtime.GOMAXPROCS(0))
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		got, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		println(got, err == nil, os.Getenv(executed) == "", strings.Join(os.Args[1:], ","))
	}()
	<-done
}

func TestInit_SetsTheSlackOfAllThreads(t *testing.T) {
	for _, c := range []struct {
		name   string
		before uintptr
		want   string
	}{
		{"default", kernelDefault, "2000000 true true a b,c\n"},
		{"set by others", 70_000, "70000 true true a b,c\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			runtime.LockOSThread() // and never unlock: the thread ends with its slack
			if err := unix.Prctl(unix.PR_SET_TIMERSLACK, c.before, 0, 0, 0); err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command(os.Args[0], "a b", "c")
			cmd.Env = append(os.Environ(), printSlack+"=1")
			out, err := cmd.CombinedOutput()
			if err != nil || string(out) != c.want {
				t.Errorf("printed %q, %v, want %q", out, err, c.want)
			}
		})
	}
}

func TestInit_AddsASpareProcessor(t *testing.T) {
	most := min(2, runtime.NumCPU())
	for _, c := range []struct {
		name    string
		cores   int
		setting string
		want    string
	}{
		{"one core", 1, "", "2\n"},
		{"up to two cores", most, "", fmt.Sprintln(most + 1)},
		{"set by others", 1, "1", "1\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			runtime.LockOSThread() // and never unlock: the thread ends with its slack and cores
			if err := unix.Prctl(unix.PR_SET_TIMERSLACK, kernelDefault, 0, 0, 0); err != nil {
				t.Fatal(err)
			}
			limitCores(t, c.cores)
			cmd := exec.Command(os.Args[0])
			cmd.Env = append(os.Environ(), printSlack+"=processors", "GOMAXPROCS="+c.setting)
			out, err := cmd.CombinedOutput()
			if err != nil || string(out) != c.want {
				t.Errorf("printed %q, %v, want %q", out, err, c.want)
			}
		})
	}
}

// limitCores lets this thread, and the processes that it starts, run on n cores.
func limitCores(t *testing.T, n int) {
	t.Helper()
	var cores unix.CPUSet
	if err := unix.SchedGetaffinity(0, &cores); err != nil {
		t.Fatal(err)
	}
	for core := 0; cores.Count() > n; core++ {
		cores.Clear(core)
	}
	if err := unix.SchedSetaffinity(0, &cores); err != nil {
		t.Fatal(err)
	}
}
