// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A meter holds CPU times at the start of a measurement.
type meter struct {
	pids    []int // of the members
	start   time.Time
	members time.Duration
	client  time.Duration // of this process
	machine time.Duration // of all processes
}

// usage is what the members used while a meter ran.
type usage struct {
	elapsed  time.Duration
	cpu      time.Duration
	otherCPU float64 // share of the machine's CPU time, 0 to 1, that neither members nor this process used
	memory   memory  // at the end

	clientCPU time.Duration // of this process
}

func startMeter(pids ...int) (meter, error) {
	members, err := sum(pids, cpuTime)
	if err != nil {
		return meter{}, err
	}
	client, err := cpuTime(os.Getpid())
	if err != nil {
		return meter{}, err
	}
	raw, err := os.ReadFile("/proc/stat")
	if err != nil {
		return meter{}, err
	}
	machine, err := parseMachineCPU(raw)
	return meter{pids, time.Now(), members, client, machine}, err
}

func (m meter) stop() (usage, error) {
	now, err := startMeter(m.pids...)
	if err != nil {
		return usage{}, err
	}
	memory, err := residentMemory(m.pids...)
	elapsed := now.start.Sub(m.start)
	members, client := now.members-m.members, now.client-m.client
	other := now.machine - m.machine - members - client
	share := float64(other) / float64(elapsed*time.Duration(runtime.NumCPU()))
	return usage{elapsed, members, max(share, 0), memory, client}, err
}

// scaledTo corrects for a meter that started or stopped some milliseconds late.
func (u usage) scaledTo(window time.Duration) usage {
	factor := ratio(float64(window), float64(u.elapsed))
	u.cpu = time.Duration(float64(u.cpu) * factor)
	u.clientCPU = time.Duration(float64(u.clientCPU) * factor)
	u.elapsed = window
	return u
}

// sum adds up one value of all processes.
func sum[T ~int64](pids []int, of func(int) (T, error)) (total T, err error) {
	for _, pid := range pids {
		one, err := of(pid)
		if err != nil {
			return 0, err
		}
		total += one
	}
	return total, nil
}

// parseMachineCPU returns the CPU time of all processes, with the time that the
// hypervisor stole. It leaves out interrupts: those of the loopback device belong
// to the measurement.
func parseMachineCPU(raw []byte) (time.Duration, error) {
	line, _, _ := bytes.Cut(raw, []byte("\n"))
	fields := bytes.Fields(line)
	if len(fields) < 9 || string(fields[0]) != "cpu" {
		return 0, fmt.Errorf("/proc/stat begins with %q", line)
	}
	var sum int64
	for _, i := range []int{1, 2, 3, 8} { // user, nice, system, steal
		n, err := strconv.ParseInt(string(fields[i]), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("/proc/stat: %w", err)
		}
		sum += n
	}
	return time.Duration(sum) * tick, nil
}

// tick is the unit of times in /proc/stat: 100 a second on every Linux
// that Go runs on.
const tick = 10 * time.Millisecond

// cpuTime returns the user and system time of a process, from the scheduler's clock,
// which counts nanoseconds.
func cpuTime(pid int) (time.Duration, error) {
	clock := int32(^pid<<3 | 2) // as clock_getcpuclockid(3) computes it
	var used unix.Timespec
	if err := unix.ClockGettime(clock, &used); err != nil {
		return 0, fmt.Errorf("read the CPU clock of process %d: %w", pid, err)
	}
	return time.Duration(used.Nano()), nil
}

// memory is resident memory in bytes. The kernel can evict file-backed pages, such as
// those of the executable and of a mapped database, but not anonymous ones. The
// working set is the cgroup's figure, and 0 without a cgroup.
type memory struct{ anonymous, fileBacked, workingSet int64 }

// max returns the higher value of each figure.
func (m memory) max(other memory) memory {
	return memory{max(m.anonymous, other.anonymous), max(m.fileBacked, other.fileBacked), max(m.workingSet, other.workingSet)}
}

// residentMemory returns the sum over processes. Pages that they share count for each.
func residentMemory(pids ...int) (memory, error) {
	anonymous, err := sum(pids, func(pid int) (int64, error) { return procStatus(pid, "RssAnon:") })
	if err != nil {
		return memory{}, err
	}
	fileBacked, err := sum(pids, func(pid int) (int64, error) { return procStatus(pid, "RssFile:") })
	if err != nil {
		return memory{}, err
	}
	working, err := sum(pids, workingSet)
	return memory{anonymous, fileBacked, working}, err
}

func procStatus(pid int, line string) (int64, error) {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	return parseKB(raw, line)
}

// bytesWritten returns how much a process has written to disks.
func bytesWritten(pid int) (int64, error) {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, err
	}
	return parseLine(raw, "write_bytes:")
}

// parseKB finds a line "NAME  123 kB" and returns bytes.
func parseKB(raw []byte, name string) (int64, error) {
	kb, err := parseLine(raw, name)
	return kb << 10, err
}

// parseLine finds a line "NAME  123".
func parseLine(raw []byte, name string) (int64, error) {
	for line := range bytes.Lines(raw) {
		fields := bytes.Fields(line)
		if len(fields) < 2 || string(fields[0]) != name {
			continue
		}
		n, err := strconv.ParseInt(string(fields[1]), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("%s %w", name, err)
		}
		return n, nil
	}
	return 0, fmt.Errorf("no line %s", name)
}

// diskUsage returns the allocated bytes of a directory, as du does: preallocated
// files count in full, holes do not.
func diskUsage(dir string) (total int64, err error) {
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = os.Lstat(path)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // The member removed it meanwhile.
		}
		if err != nil {
			return err
		}
		total += info.Sys().(*syscall.Stat_t).Blocks * 512
		return nil
	})
	return total, err
}
