// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// kind is a kind of fault. Its function begins the fault, and returns what ends it.
type kind struct {
	name   string
	weight float64 // how likely a run has it, compared with other kinds
	inject func(*injection) (heal func())
}

var kinds = slices.Concat(processFaults, networkFaults, messageFaults, stormFaults, diskFaults, storageFaults, fleetFaults, backupFaults, watchFaults, raceFaults,
	handicaps, []*kind{clockJumpFault})

var processFaults = []*kind{
	{"kill", 1, func(i *injection) func() { return down(i.machine, i.machine.kill) }},
	{"clean stop", 1, func(i *injection) func() { return down(i.machine, i.machine.terminate) }},
	{"power loss", 1, func(i *injection) func() { return down(i.machine, i.machine.PowerOff) }},
	{"power loss of a group", 1, powerOffGroup},
	{"clean stop of all", 0.5, func(i *injection) func() {
		return each(i.cluster.members(), func(m *machine) func() { return down(m, m.terminate) })
	}},
	{"power loss at a write", 2, powerOffAtWrite},
	{"pause", 1.5, pause},
	{"delays", 2.5, delay},
	{"clock", 0.5, changeClock},
	{"leadership transfer", 1.5, transfer},
}

var diskFaults = []*kind{
	{"slow disk", 1.5, func(i *injection) func() { return i.stall(i.machine, host.DiskFault{Slow: i.scale(0.01, 2)}) }},
	{"throttled disk", 0.5, func(i *injection) func() {
		return i.stall(i.machine, host.DiskFault{Slow: i.scale(0.01, 2), Throttled: true})
	}},
	{"hanging disk", 1, func(i *injection) func() { return i.stall(i.machine, host.DiskFault{Hangs: true}) }},
	{"slow disks", 0.5, func(i *injection) func() {
		return each(i.cluster.members(), func(m *machine) func() { return i.stall(m, host.DiskFault{Slow: i.scale(0.01, 1)}) })
	}},
	{"failing disk", 0.7, failDisk},
}

// scale returns between so many election timeouts, by the size of the fault.
func (i *injection) scale(least, most float64) time.Duration {
	timeout := float64(i.cluster.plan.timeout)
	return host.Between(time.Duration(least*timeout), time.Duration(most*timeout), i.size)
}

func together(heals ...func()) func() {
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

func each(machines []*machine, inject func(*machine) func()) func() {
	var heals []func()
	for _, m := range machines {
		heals = append(heals, inject(m))
	}
	return together(heals...)
}

func nothing() {}

// down ends cleatd, and keeps it down.
func down(m *machine, end func()) (restart func()) {
	defer end()
	return m.hold()
}

// powerOffGroup switches off the machine and others, often all.
func powerOffGroup(i *injection) func() {
	others := i.others()
	group := append(others[:min(len(others), int(2*i.size*float64(len(others)+1)))], i.machine)
	return each(group, func(m *machine) func() { return down(m, m.PowerOff) })
}

// powerOffAtWrite switches the machine off before one of its next writes or syncs, of any
// file or of those in one directory. It is on again a moment later.
func powerOffAtWrite(i *injection) func() {
	m, part := i.machine, pick(i.dice, "", "", "", "raft/", "raft/stable.db", "state/")
	count := int(host.Between(1, 100, i.size))
	if part != "" {
		count = 1 + count/5
	}
	return m.Disk.BeforeChange(count, func(path string) bool { return strings.Contains(path, part) }, func() {
		m.logf("power loss at write %d of %q", count, part)
		i.cluster.reach(stateCrashAtWrite)
		time.AfterFunc(i.duration(time.Millisecond, restartDelay), m.start)
		m.PowerOff()
	})
}

func isWatchdog(err error) bool { return errors.Is(err, errWatchdog) }

// isLate reports whether cleatd has ended because something took too long.
func isLate(err error) bool { return isWatchdog(err) || errors.Is(err, context.DeadlineExceeded) }

func pause(i *injection) func() {
	m := i.machine
	if !m.process.Running() {
		return nothing
	}
	return together(func() {
		if r := m.running(); r != nil && r.leads > 0 && r.leads < i.cluster.leadership().term {
			i.cluster.reach(statePausedLeader)
		}
	}, m.process.Pause(), m.excuse(isLate))
}

const module = "github.com/cleatd/cleat/"

// delay makes the goroutines of one layer late at a few places in the code: often for a
// moment, or rarely for longer than an election.
func delay(i *injection) func() {
	d := host.Delays{
		Salt: i.Uint64(), OneIn: pick[uint64](i.dice, 3, 10, 30), Longest: i.scale(0.001, 10),
		Packages: pick(i.dice,
			[]string{module + "raft", "github.com/hashicorp/raft"},
			[]string{module + "raft"},
			[]string{module + "kv", module + "internal/state", module + "watch", module + "lease"},
			[]string{module + "watch", module + "daemon", module + "internal/peer"}),
	}
	d.Chance = pick(i.dice, 0.5, 0.1, 0.02)
	machines := []*machine{i.machine}
	if i.oneIn(3) {
		machines = i.cluster.machines
	}
	return each(machines, func(m *machine) func() { return m.delay(d) })
}

func (m *machine) delay(d host.Delays) (heal func()) {
	if !m.process.Running() {
		return nothing
	}
	return together(m.process.Delay(d), m.excuse(isLate))
}

// changeClock gives the clock another speed for good, and sets the time of day wrong for
// a while, by less than certificates tolerate.
func changeClock(i *injection) func() {
	if i.cluster.plan.certificateLife > 0 {
		return nothing
	}
	i.machine.SetClockRate(1 + i.cluster.plan.drift*pick(i.dice, -1.0, 1))
	by := time.Duration((2*i.size - 1) * float64(20*time.Second))
	i.machine.ShiftClock(by)
	return func() { i.machine.ShiftClock(-by) }
}

// transfer has the operator move the leadership to the machine, or away from it.
func transfer(i *injection) func() {
	from, to := i.cluster.leadership().machine, i.machine
	if others := i.others(); to == from && len(others) > 0 {
		to = others[0]
	}
	if from == nil || to.member == nil {
		return nothing
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() { _, _ = from.cleatctl(ctx, "move-leader", fmt.Sprintf("%x", to.member.id)) }() // it may fail
	return cancel
}

func (i *injection) stall(m *machine, f host.DiskFault) func() {
	return together(m.Disk.Inject(f), m.excuse(isLate))
}

// failDisk makes all writes fail, or only the syncs, or one of them, so that the member ends. The
// operator starts it again.
func failDisk(i *injection) func() {
	m, cause := i.machine, pick(i.dice, syscall.EIO, syscall.ENOSPC)
	covers := func(err error) bool { return isRestartable(err, cause) }
	fault := host.DiskFault{Fails: cause, SyncsOnly: !i.oneIn(3), Spares: i.IntN(10), Once: i.oneIn(2)}
	return together(m.Disk.Inject(fault), m.excuse(covers), m.start, func() {
		time.AfterFunc(3*time.Second, m.start) // it may have been about to end
	})
}
