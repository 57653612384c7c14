// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/daemon/command"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// offline runs a command of cleatd, such as recover, with the machine's settings.
func (m *machine) offline(verb string, args ...string) (output string, err error) {
	m.noteCommand(verb)
	var stdout strings.Builder
	err = m.runToEnd("cleatd "+verb+" "+strings.Join(args, " "), func(p *host.Process) error {
		line, flags := []string{"cleatd", verb, "--config", os.DevNull}, m.flags(p)
		delete(flags, "memory-bytes") // without a probe it would limit the simulator's own runtime
		for _, name := range slices.Sorted(maps.Keys(flags)) {
			line = append(line, "--"+name+"="+flags[name])
		}
		app := command.Build{Version: "simulated"}.App()
		app.Writer, app.Before = &stdout, nil // that would change the simulator's own process
		return app.RunContext(context.Background(), append(line, args...))
	})
	return stdout.String(), err
}

// runToEnd runs a program that may fail, but must neither panic nor hang.
func (m *machine) runToEnd(name string, main func(*host.Process) error) error {
	p := m.Start(nil, main)
	select {
	case <-p.Done():
	case <-time.After(5 * time.Minute):
		m.cluster.failf(ruleLives, "%s hangs on %s", name, m)
		p.Kill()
	}
	m.logf("%s: %v", name, p.Err())
	if errors.Is(p.Err(), host.ErrPanic) {
		m.cluster.failf(ruleLives, "%s on %s: %v", name, m, p.Err())
	}
	return p.Err()
}

func anyPath(string) bool { return true }

// countWrites returns how often do changes the machine's disk.
func (m *machine) countWrites(do func()) (writes int) {
	defer m.Disk.BeforeChange(math.MaxInt, func(string) bool { writes++; return false }, nothing)()
	do()
	return writes
}

// interrupt lets a kill, a power loss or a failing disk hit one of the next writes.
func (m *machine) interrupt(d dice, writes int) (heal func()) {
	return m.interruptAt(d, 1+d.IntN(max(writes, 1)))
}

// interruptAt is interrupt for a chosen write, counted from 1.
func (m *machine) interruptAt(d dice, at int) (heal func()) {
	how := pick(d, "a kill", "a power loss", "one error", "errors")
	failure, repair := host.DiskFault{Fails: pick(d, syscall.EIO, syscall.ENOSPC)}, nothing
	disarm := m.Disk.BeforeChange(at, anyPath, func() {
		m.logf("%s at write %d", how, at)
		switch how {
		case "a kill":
			m.KillAll()
		case "a power loss":
			m.PowerOff()
		case "one error":
			time.AfterFunc(time.Nanosecond, m.Disk.Inject(failure))
		default:
			repair = m.Disk.Inject(failure)
		}
	})
	return func() { disarm(); repair() }
}

// numberAfter returns the number that follows a pattern in a command's output, or zero.
func numberAfter(output, phrase string) int64 {
	match := regexp.MustCompile(fmt.Sprint(phrase, ` (\d+)`)).FindStringSubmatch(output)
	if match == nil {
		return 0
	}
	n, _ := strconv.ParseInt(match[1], 10, 64) // it has only digits
	return n
}
