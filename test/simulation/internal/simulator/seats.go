// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// These faults are what automation does to a cluster with the setting voters. No operator repairs
// anything: the cluster exchanges the voters, and seats_rules.go checks each step.
var (
	absenceFault       = &kind{"absence of a voter", 0, keepVoterAway}
	newNameFault       = &kind{"replacement under a new name", 0, replaceVoter}
	lostStandbyFault   = &kind{"loss of a standby", 0, replaceStandby}
	departureFault     = &kind{"departure of a voter", 0, depart}
	calmDepartureFault = &kind{"calm departure of a voter", 0, departCalmly}
	interruptionFault  = &kind{"interruption of an exchange", 0, takeAway}
)

// standbyLostAfter is how many election timeouts a standby is silent before it is removed.
const standbyLostAfter = 1200

// seats is what the simulator knows of a cluster with the setting voters.
type seats struct {
	ceiling     int               // the number of voters when the cluster last settled
	permanent   map[*machine]bool // invited as learners; every other machine's role follows its seat
	requested   map[uint64]bool   // members whose removal an operator has asked for
	exchanged   map[uint64]*machine
	progress    map[uint64][]time.Duration // when each member was seen to have applied new entries
	calm        bool                       // a voter leaves while nothing is broken
	lostStandby bool
	names       int // handed out so far
	turns       []*grantedTurn
}

// limitSeats gives all members the setting voters, if the run has it.
func (c *cluster) limitSeats() {
	if c.plan.seats == 0 {
		return
	}
	c.seats = &seats{
		ceiling: c.plan.voters, permanent: map[*machine]bool{}, requested: map[uint64]bool{},
		exchanged: map[uint64]*machine{}, progress: map[uint64][]time.Duration{},
	}
	c.settings["voters"] = strconv.Itoa(c.plan.seats)
	for _, m := range c.members() {
		c.seats.permanent[m] = m.role == learner
		if !m.reload() { // the simulator's window for continuous backups is too short for a reload
			m.kill()
			m.start()
		}
		go m.followRemovals()
	}
	c.checkRecovery()
	go c.watchProgress()
}

// followRemovals starts a machine again whose member was removed on request, so that it becomes a standby.
func (m *machine) followRemovals() {
	for ; ; time.Sleep(m.cluster.plan.timeout) {
		switch {
		case m.member == nil:
		case !m.cluster.seats.requested[m.member.id]:
			delete(m.settings, "on-removal")
		case m.refused != nil:
			m.settings["on-removal"] = "rejoin"
			m.start()
		}
	}
}

// votingVictim returns a voter without a job, or nil.
func (i *injection) votingVictim() *machine {
	return i.victim(func(m *machine) bool { return m.role == voter })
}

func keepVoterAway(i *injection) func() {
	i.machine = i.votingVictim()
	if i.machine == nil {
		return nothing
	}
	return takeAway(i)
}

// takeAway makes a machine silent in one of the ways that there are.
func takeAway(i *injection) func() {
	switch m := i.machine; i.IntN(4) {
	case 0:
		return pause(i)
	case 1:
		return cut(i.across(0, true))
	default:
		return down(m, pick(i.dice, m.kill, m.terminate, m.PowerOff))
	}
}

func replaceVoter(i *injection) func() {
	if m := i.votingVictim(); m != nil && m.expendable() {
		i.replaceUnderNewName(m)
	}
	return nothing
}

func replaceStandby(i *injection) func() {
	s := i.cluster.seats
	if m := i.victim(func(m *machine) bool { return m.role == learner && !s.permanent[m] }); m != nil {
		s.lostStandby = true
		i.replaceUnderNewName(m)
	}
	return nothing
}

// replaceUnderNewName destroys a machine, as an autoscaling group does. Nobody removes its member.
func (i *injection) replaceUnderNewName(m *machine) {
	s := i.cluster.seats
	release := m.hold()
	m.condemn()
	m.wipe()
	for id, holder := range s.exchanged {
		if holder == m {
			delete(s.exchanged, id)
		}
	}
	s.names++
	m.settings["name"] = fmt.Sprintf("%s-%d", m.Name, s.names)
	i.begin(m, func(j *job) {
		time.Sleep(j.duration(time.Millisecond, 2*silentAfter*j.cluster.plan.timeout))
		release()
	})
}

// depart asks once for the removal of a voter. Whatever becomes of the request, the cluster must
// return to its number of voters.
func depart(i *injection) func() {
	m := i.votingVictim()
	if m == nil {
		return nothing
	}
	id := m.member.id
	i.cluster.seats.requested[id] = true
	m.excuse(func(err error) bool { return says(err, fmt.Sprintf("member %016x was removed", id)) })
	i.begin(m, func(j *job) { // the request may fail
		if j.oneIn(2) {
			_, _ = j.command("member", "leave")
			return
		}
		_, _ = j.cluster.ask(j.dice, "member", "remove", fmt.Sprintf("%x", id))
	})
	return nothing
}

// departCalmly is depart in a cluster that has had the time to notice that its standbys are healthy.
func departCalmly(i *injection) func() {
	c := i.cluster
	time.Sleep(5*time.Second + 10*c.plan.timeout) // connections that hang time out
	c.seats.calm = true
	return depart(i)
}

// settleSeats requires that the cluster returns to its number of voters, with a member on each
// machine and no other. It then gives each machine the role that its member has.
func (c *cluster) settleSeats() {
	s := c.seats
	if s == nil {
		return
	}
	limit := 2*c.recovery() + 2*silentAfter*c.plan.timeout
	if s.lostStandby {
		limit += 2 * standbyLostAfter * c.plan.timeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	var settled []raft.Member
	var since time.Duration
	err := eventually(ctx, time.Second, func(ctx context.Context) error {
		members, err := c.checkSeats(ctx)
		if err != nil || !slices.Equal(members, settled) {
			settled, since = members, host.Now()
		}
		if err == nil && host.Now()-since < 6*c.plan.timeout { // the leader may have decided on a removal
			return errors.New("the members still change")
		}
		return err
	})
	if err != nil {
		c.failf(ruleSeats, "%s after the last fault: %v", limit, err)
		return
	}
	c.adoptRoles()
	c.checkExchangedData()
	if s.lostStandby {
		c.reach(stateStandbyExpires)
	}
	s.calm, s.lostStandby = false, false
}

// checkSeats returns the leader's configuration, if that is as it must be in the end.
func (c *cluster) checkSeats(ctx context.Context) ([]raft.Member, error) {
	leads := c.leadership().machine
	if leads == nil {
		return nil, errors.New("there is no leader")
	}
	l := leads.member
	for _, m := range c.members() {
		if err := m.read(ctx); err != nil {
			return nil, err
		}
		if m.running() == nil || !l.lists(m.member.id) {
			return nil, fmt.Errorf("%s has no member of the cluster", m)
		}
	}
	members, voters := l.node.Members(), len(l.voters())
	if len(members) != len(c.members()) || voters < c.plan.seats || voters > c.seats.ceiling {
		return nil, fmt.Errorf("%s has the configuration %v; want %d members, and %d to %d voters",
			leads, members, len(c.members()), c.plan.seats, c.seats.ceiling)
	}
	return members, nil
}

func (c *cluster) adoptRoles() {
	voters := c.leadership().machine.member.voters()
	c.seats.ceiling = len(voters)
	for _, m := range c.members() {
		m.role = learner
		if slices.Contains(voters, m.member.id) {
			m.role = voter
		}
	}
}
