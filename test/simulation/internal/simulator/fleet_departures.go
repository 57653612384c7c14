// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// These faults make a member leave while the cluster or another machine depends on it.
var (
	quotaFault           = &kind{"exceeded quota", 0, exceedQuota}
	firstRemovalFault    = &kind{"first of two removals", 0, removeMember}
	admitterRemovalFault = &kind{"removal of the admitter", 0, removeAdmitter}
)

const (
	raisesAlarm event = "NOSPACE alarm raised: all members refuse writes until this member is below its quota"
	joins       event = "start of a machine that joins again"
)

// exceedQuota lowers the quota of one process, so that its member raises an alarm.
func exceedQuota(i *injection) func() {
	m, p := i.machine, i.machine.process
	m.settings["quota-backend-bytes"] = "1"
	if m.reload() {
		go func() { _ = m.putOften(healthKey, nil, 1) }() // it is refused
	}
	delete(m.settings, "quota-backend-bytes")
	return func() {
		if m.process == p && p.Running() && !m.reload() && m.process == p {
			m.kill()
			m.start()
		}
	}
}

// removeAdmitter removes the follower that a machine asks first for admission. The follower's
// proposals reach the leader just after that, whose slow disk delays the dismissal.
func removeAdmitter(i *injection) func() {
	c, newcomer, leads := i.cluster, i.machine, i.cluster.leadership().machine
	followers := allBut(c.intactBut(newcomer), leads)
	if leads == nil || leads.running() == nil || len(followers) == 0 {
		return nothing
	}
	i.machine = pick(i.dice, followers...)
	m, r := i.machine, leads.member
	id := m.member.id
	i.removeMember(!i.oneIn(3))
	if m.intact() {
		return nothing
	}
	newcomer.fleet.asksFirst = m
	newcomer.settings["join"] = newcomer.joinList()
	removed, slow := make(chan struct{}), host.DiskFault{Slow: i.duration(5*time.Millisecond, 20*time.Millisecond)}
	defer together(i.stall(leads, slow), c.addMessageFault(&messageFault{
		machine: m, direction: requests, dice: i.dice, chances: map[consensus.Kind]float64{consensus.Call: 1},
		hit: func(_ *machine, e consensus.Exchange) (fate consensus.Fate) {
			if e.Proposal {
				fate.Held = removed
			}
			return fate
		},
	}))()
	go func() { _, _ = leads.command("member", "remove", fmt.Sprintf("%x", id)) }() // the job may ask the follower, or repeats it
	for over := after(c.plan.timeout); r.lists(id) && sleep(500*time.Microsecond, over); {
	}
	close(removed)
	time.Sleep(2 * slow.Slow) // the fault lasts while the held proposal arrives
	return nothing
}

// interruptRemoval lets a member crash as it notes its removal. That write waits a moment for
// the configuration without the member.
func (j *job) interruptRemoval() (disarm func()) {
	noting, over, crash := make(chan struct{}), make(chan struct{}), pick(j.dice, j.kill, j.PowerOff)
	go func() {
		select {
		case <-noting:
		case <-over:
			return
		}
		p := j.process
		for late := after(5 * time.Millisecond); j.running() != nil && j.member.lists(j.member.id) && sleep(50*time.Microsecond, late); {
		}
		if p.Running() {
			j.logf("it crashes during its removal")
			time.AfterFunc(time.Millisecond, j.start)
			crash()
		}
	}()
	isNote := func(path string) bool { return strings.Contains(path, "removed") }
	return together(func() { close(over) }, j.Disk.BeforeChange(1, isNote, func() {
		close(noting)
		<-over
	}))
}

// compareAlarms returns an error for an alarm that only a former member would clear.
func (m *member) compareAlarms(present []*machine) error {
	for _, a := range m.state.Alarms() {
		if a.Transient && !slices.ContainsFunc(present, func(o *machine) bool { return o.member.id == a.Member }) {
			return fmt.Errorf("has the alarm %+v of a former member", a)
		}
	}
	return nil
}
