// SPDX-License-Identifier: Apache-2.0

package host

import (
	"net/netip"
	"path/filepath"
	"slices"
	"time"
)

// Machine is a computer with a disk, an address and a clock.
type Machine struct {
	Name string
	Disk *Disk
	// Address may be changed while no process runs.
	Address netip.Addr

	processes []*Process
	off       bool
	rate      float64
	offset    time.Duration
	queued    time.Duration // until when its uplink is busy, see LinkFault.Queued
}

var machines []*Machine

// NewMachine returns a machine with an empty disk. Its address is reserved for
// documentation, and nothing is ever sent to the real one.
func NewMachine(name string) *Machine {
	m := &Machine{
		Name: name, Disk: newDisk(filepath.Join(Root, name)), rate: 1,
		Address: netip.AddrFrom4([4]byte{192, 0, 2, byte(len(machines) + 1)}),
	}
	machines = append(machines, m)
	return m
}

// SetClock sets the speed of the clock, and how far the time of day is wrong.
func (m *Machine) SetClock(rate float64, offset time.Duration) {
	m.rate, m.offset, clockWasWrong = rate, offset, clockWasWrong || rate != 1 || offset != 0
	for _, p := range m.processes {
		p.group.SetClock(rate, int64(offset))
	}
}

// KillAll kills all processes.
func (m *Machine) KillAll() {
	for _, p := range slices.Clone(m.processes) {
		p.Kill()
	}
}

// PowerOff ends all processes and loses unsynced writes. Other machines notice it as
// keepalive.go describes. The next process switches it on.
func (m *Machine) PowerOff() {
	defer kernel.enter(kernel.enter(nil))
	if m.off {
		return
	}
	m.off = true
	silence(m)
	for _, p := range slices.Clone(m.processes) {
		p.end(ErrPowerOff)
	}
	m.Disk.crash()
}
