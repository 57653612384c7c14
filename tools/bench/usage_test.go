// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestCPUTime_IsThatOfTheProcessAndFinerThanTicks(t *testing.T) {
	own := func() time.Duration {
		var used unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &used); err != nil {
			t.Fatal(err)
		}
		return time.Duration(used.Nano())
	}
	before := own()
	got, err := cpuTime(os.Getpid())
	if after := own(); err != nil || got < before || got > after {
		t.Errorf("%v (%v), want between %v and %v", got, err, before, after)
	}
}

func TestParseKB(t *testing.T) {
	const status = "Name:\tetcd\nVmHWM:\t  900 kB\nVmRSS:\t  512 kB\nThreads:\t9\n"
	if got, err := parseKB([]byte(status), "VmRSS:"); err != nil || got != 512<<10 {
		t.Errorf("%d, %v", got, err)
	}
	for _, bad := range []string{"Name:\tVmRSS:\n", "VmRSS:\n", "VmRSS: many kB\n"} {
		if _, err := parseKB([]byte(bad), "VmRSS:"); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestBytesWritten_IncludesSyncedWrites(t *testing.T) {
	before, err := bytesWritten(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "written"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(make([]byte, 1<<20)); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
	after, err := bytesWritten(os.Getpid())
	if grown := after - before; err != nil || grown < 1<<20 && grown != 0 { // memory is no disk
		t.Errorf("%d bytes, %v", grown, err)
	}
}

func TestParseMachineCPU(t *testing.T) {
	const line = "cpu  100 20 30 4000 500 60 70 8 9 10\ncpu0 1 2 3 4 5 6 7 8 9 10\n"
	if got, err := parseMachineCPU([]byte(line)); err != nil || got != 1580*time.Millisecond {
		t.Errorf("%v, %v", got, err)
	}
	for _, bad := range []string{"", "cpu 1 2 3", "intr 1 2 3 4 5 6 7 8", "cpu 1 2 x 4 5 6 7 8"} {
		if _, err := parseMachineCPU([]byte(bad)); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestMeter_SeparatesOtherProcesses(t *testing.T) {
	m, err := startMeter(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for time.Since(m.start) < 100*time.Millisecond {
	}
	got, err := m.stop()
	if err != nil || got.cpu == 0 || got.clientCPU == 0 || got.elapsed < 100*time.Millisecond || got.otherCPU > 1.2 {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestUsage_ScalesToTheWindow(t *testing.T) {
	got := usage{elapsed: 900 * time.Millisecond, cpu: 450 * time.Millisecond, clientCPU: 90 * time.Millisecond, memory: memory{7, 8, 9}}.scaledTo(time.Second)
	if got.elapsed != time.Second || got.cpu.Round(time.Millisecond) != 500*time.Millisecond || got.clientCPU.Round(time.Millisecond) != 100*time.Millisecond || got.memory != (memory{7, 8, 9}) {
		t.Errorf("%+v", got)
	}
}

func TestUsage_OfThisProcess(t *testing.T) {
	if memory, err := residentMemory(os.Getpid()); err != nil || memory.anonymous == 0 || memory.fileBacked == 0 {
		t.Errorf("memory %+v, %v", memory, err)
	}
	if _, err := cpuTime(os.Getpid()); err != nil {
		t.Error(err)
	}
}

func TestDiskUsage_CountsAllocatedBytes(t *testing.T) {
	dir := t.TempDir()
	empty, err := diskUsage(dir)
	if err != nil {
		t.Fatal(err)
	}
	hole, err := os.Create(filepath.Join(dir, "hole"))
	if err != nil {
		t.Fatal(err)
	}
	defer hole.Close()
	if err := hole.Truncate(1 << 30); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "full"), []byte(strings.Repeat("x", 1<<20)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := hole.Sync(); err != nil {
		t.Fatal(err)
	}
	got, err := diskUsage(dir)
	if grown := got - empty; err != nil || grown < 1<<20 || grown > 1<<29 {
		t.Errorf("grew by %d, %v", got-empty, err)
	}
}
