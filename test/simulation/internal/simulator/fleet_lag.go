// SPDX-License-Identifier: Apache-2.0

package main

import (
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

var (
	// lagFault lets a member respond, but store late or not at all.
	lagFault = &kind{"lagging member", 0, func(i *injection) func() {
		timeout := i.cluster.plan.timeout
		return i.stall(i.machine, host.DiskFault{Slow: i.duration(timeout/50, timeout), Hangs: i.oneIn(3)})
	}}
	bystanderFault = &kind{"absent bystander", 0, excludeBystander}
)

// excludeBystander makes a voter miss a change in which it has no part. The others then truncate
// their logs, so that it learns of the change from a checkpoint.
func excludeBystander(i *injection) func() {
	c := i.cluster
	m := i.victim(func(m *machine) bool { return m.role == voter && m.ready && m != c.leadership().machine })
	if m == nil {
		return nothing
	}
	heal := i.injectNamed(m, pick(i.dice, "hanging disk", "hanging disk", "hanging disk", "isolation", "kill"))
	return func() {
		for _, other := range allBut(c.members(), m) {
			other.trimLog()
		}
		time.Sleep(50 * time.Millisecond)
		go func() {
			if c.await(trigger{event: installed, count: 1}, after(c.recovery())) == m {
				c.fleet.successor = m.member
			}
		}()
		heal()
	}
}

// after returns a channel that is closed after some time.
func after(d time.Duration) <-chan struct{} {
	over := make(chan struct{})
	time.AfterFunc(d, func() { close(over) })
	return over
}

// checkSuccession requires that a voter which has caught up by a checkpoint can lead a
// change of the members.
func (c *cluster) checkSuccession(d dice) {
	next := c.fleet.successor
	c.fleet.successor = nil
	if next == nil || next.machine.running() != next {
		return
	}
	m := next.machine
	_ = m.transferTo(m, 5*c.plan.timeout) // any leader must make the change
	i := &injection{dice: d, cluster: c}
	i.readdress(pick(d, allBut(c.members(), m)...), 1, false)()
	c.publishAddresses(c.members(), d)
	c.checkRecovery()
	c.checkMemberList()
	c.reach(stateSuccession)
}

// holdDeposed holds the calls that the leader makes once it is deposed, until the
// configuration has changed.
func (i *injection) holdDeposed() (heal func()) {
	c, over, changed := i.cluster, make(chan struct{}), make(chan struct{})
	m := c.leadership().machine
	if m == nil {
		return nothing
	}
	go func() {
		c.await(trigger{event: configures, count: 1}, over)
		close(changed)
	}()
	return together(func() { close(over) }, c.addMessageFault(&messageFault{
		machine: m, direction: requests, dice: i.dice, chances: map[consensus.Kind]float64{consensus.Call: 1},
		hit: func(*machine, consensus.Exchange) consensus.Fate {
			if r := m.running(); r == nil || r.leads > 0 {
				return consensus.Fate{}
			}
			return consensus.Fate{Held: changed}
		},
	}))
}
