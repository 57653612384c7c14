// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"
)

const (
	// restartDelay is after which time systemd starts a process again that has
	// ended by itself.
	restartDelay = time.Second
	// stopTimeout is how long a process has to stop in order.
	stopTimeout = 2 * time.Second
)

// machine is a computer with its disk, on which one member runs. It starts the
// member again when that has ended by itself.
type machine struct {
	index   int // in the cluster
	network *network
	log     *slog.Logger
	fail    func(rule, format string, args ...any) // reports a violation
	votes   *votes
	applied *appliedLog

	changing sync.Mutex // held while a process is started or stopped; never while mu is

	mu      sync.Mutex // protects what follows
	rng     *rand.Rand
	id      uint64  // of the member; another one after a replacement
	speed   float64 // of its clock for elections
	disk    *disk
	faulty  int      // active faults for which the member may end, or not start
	process *process // nil: it does not run
	powerOn func()   // set while the machine is off
	ends    int      // how often a process has ended, or the machine was switched off
}

func (m *machine) clientAddress() string { return fmt.Sprint("client-", m.index) }

func peerAddress(machine int, member uint64) string {
	return fmt.Sprintf("peer-%d-%x", machine, member)
}

// start starts the member, unless it runs. The first member founds the cluster.
func (m *machine) start(founds bool) {
	m.changing.Lock()
	defer m.changing.Unlock()
	m.mu.Lock()
	if m.process != nil {
		m.mu.Unlock()
		return
	}
	if m.powerOn != nil {
		m.powerOn()
		m.powerOn = nil
	}
	p, ends := newProcess(m), m.ends
	m.mu.Unlock()
	err := p.open(founds)
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.ends != ends: // the machine was switched off meanwhile
		go p.abandon()
	case err != nil:
		if m.faulty == 0 {
			m.fail(ruleStarts, "member %d does not start: %v", m.index+1, err)
		}
		m.disk = m.disk.kill() // without the locks of this process
		m.ends++
		go p.abandon()
		m.startLater()
	default:
		m.process = p
		go m.watch(p)
	}
}

// startLater starts the member as systemd does. The caller holds mu.
func (m *machine) startLater() {
	ends := m.ends
	time.AfterFunc(restartDelay, func() {
		m.mu.Lock()
		current := m.ends == ends
		m.mu.Unlock()
		if current {
			m.start(false)
		}
	})
}

// watch ends a process that cannot go on, and starts the next.
func (m *machine) watch(p *process) {
	var err error
	select {
	case err = <-p.fatal:
	case <-p.abandoned:
		return
	}
	if !m.end(p, 0) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.log.Warn("member ends", "machine", m.index+1, "err", err)
	hung := errors.Is(err, errWatchdog) && p.disk.hungSince(time.Now().Add(-watchdogTimeout))
	if m.faulty == 0 && !hung && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EIO) {
		m.fail(ruleLives, "member %d ends without a reason: %v", m.index+1, err)
	}
	m.startLater()
}

// end ends a process, in order if it has time for that. The next one finds all
// that was written. It returns false if the process is not the current one.
func (m *machine) end(p *process, orderly time.Duration) bool {
	m.changing.Lock()
	defer m.changing.Unlock()
	m.mu.Lock()
	ends, current := m.ends, p != nil && m.process == p
	m.mu.Unlock()
	if !current {
		return false
	}
	if orderly > 0 {
		ctx, cancel := context.WithTimeout(context.Background(), orderly)
		defer cancel()
		p.close(ctx)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ends != ends {
		return false // the machine was switched off meanwhile
	}
	m.network.endProcess(m.index)
	m.process, m.disk = nil, m.disk.kill()
	m.ends++
	go p.abandon()
	return true
}

// kill ends the process at once, and returns what starts it again.
func (m *machine) kill() (restart func()) {
	m.end(m.running(), 0)
	return func() { m.start(false) }
}

// stop ends the process in order.
func (m *machine) stop() (restart func()) {
	m.end(m.running(), stopTimeout)
	return func() { m.start(false) }
}

// powerOff switches the machine off: what was not synced is lost.
func (m *machine) powerOff() (restart func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.powerOn == nil {
		m.log.Info("power off", "machine", m.index+1)
		m.powerOn = m.network.powerOff(m.index) // first: an answer that leaves later could tell of a write that is lost
		m.disk = m.disk.crash(m.rng)
		m.ends++
	}
	if m.process != nil {
		go m.process.abandon()
		m.process = nil
	}
	return func() { m.start(false) }
}

// powerOffAt switches the machine off at the n-th work of its disk from now on.
func (m *machine) powerOffAt(kind work, n int) (restart func()) {
	disarm := m.currentDisk().crashAt(kind, n, func() { m.powerOff() })
	return func() { disarm(); m.start(false) }
}

// replace gives the machine an empty disk and another member.
func (m *machine) replace(id uint64) {
	for m.changing.Lock(); m.running() != nil; m.changing.Lock() { // a start may have been in progress
		m.changing.Unlock()
		m.end(m.running(), 0)
	}
	defer m.changing.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.id, m.disk = id, newDisk()
	m.ends++
}

// running returns the process, or nil.
func (m *machine) running() *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.process
}

// member returns the id of the member that lives here.
func (m *machine) member() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.id
}

func (m *machine) currentDisk() *disk {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.disk
}

// tolerate allows the member to end, until done is called.
func (m *machine) tolerate() (done func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.faulty++
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.faulty--
	}
}

// failDisk makes all writes fail: the member ends. The next process finds a disk
// that is well.
func (m *machine) failDisk(err error) (heal func()) {
	done, well := m.tolerate(), m.currentDisk().setFault(0, err)
	return func() { well(); done() }
}
