// SPDX-License-Identifier: Apache-2.0

package main

import (
	"maps"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleSeats         = "the cluster returns to its number of voters"
	ruleHealthyVoters = "no exchange lowers the number of healthy voters"
	ruleOwnSilence    = "a leader exchanges a voter only after it has itself found it silent for 30 election timeouts"
	ruleHolderStays   = "no exchange removes the member that has the turn"
	rulePromotions    = "only a standby is promoted, and only for a seat"
	ruleExchangedData = "an exchange deletes no data"
)

const (
	stateExchanged       = "a silent voter is exchanged for a standby"
	stateShed            = "a cluster with too many voters sheds a silent one"
	stateSuccessorFirst  = "a standby is promoted before a voter leaves"
	stateExchangeResumed = "another leader finishes an exchange"
	stateReturns         = "an exchanged member returns as a standby"
	stateStandbyExpires  = "a silent standby is removed"
)

var seatStates = []string{
	stateExchanged, stateShed, stateSuccessorFirst, stateExchangeResumed, stateReturns, stateStandbyExpires, stateTurn, stateLongTurn,
}

// watchSeats shows the rules each change of members that this one makes as the leader. The rules
// know the requests and the turns of one cluster, so they cannot judge a second site.
func (m *member) watchSeats(c *raft.Config) {
	if wrap := c.WrapStores; m.machine.cluster.plan.seats > 0 && !m.machine.atSite {
		c.WrapStores = func(log logstore.Store, stable logstore.StableStore) (logstore.Store, logstore.StableStore) {
			return wrap(&seatsLog{Store: log, member: m}, stable)
		}
	}
}

type seatsLog struct {
	logstore.Store
	member *member

	term    uint64        // of the last entry
	began   time.Duration // when the first entry of that term was stored
	changes int           // of members, in that term
}

// StoreLogs precedes the use of a new configuration, so the node still has the old one.
func (s *seatsLog) StoreLogs(logs []*hraft.Log) error {
	for _, l := range logs {
		if l.Term != s.term {
			s.term, s.began, s.changes = l.Term, host.Now(), 0
		}
		if l.Type != hraft.LogConfiguration || s.member.leads != l.Term || s.member.machine.cluster.seats == nil {
			continue
		}
		change := seatChange{
			cluster: s.member.machine.cluster, leader: s.member, before: s.member.node.Members(),
			led: host.Now() - s.began, first: s.changes == 0,
		}
		s.changes++
		host.Outside(func() { change.check(hraft.DecodeConfiguration(l.Data)) })
	}
	return s.Store.StoreLogs(logs)
}

// seatChange is a configuration entry that a leader appends.
type seatChange struct {
	*cluster
	leader *member
	before []raft.Member
	led    time.Duration // for how long the leader has
	first  bool          // in its term
}

func (c seatChange) check(after hraft.Configuration) {
	for _, m := range c.before {
		at := slices.IndexFunc(after.Servers, func(s hraft.Server) bool { return string(s.ID) == hexid.Padded(m.ID) })
		switch {
		case at < 0 && c.seats.requested[m.ID]:
			c.checkDeparture(m)
		case at < 0:
			c.checkExchange(m)
		case m.Learner && after.Servers[at].Suffrage == hraft.Voter:
			c.checkPromotion(m.ID)
		}
	}
}

func (c seatChange) hasStandby() bool {
	return slices.ContainsFunc(c.before, func(m raft.Member) bool { return m.Learner && !c.seats.permanent[c.machineOf(m.ID)] })
}

// checkDeparture checks a removal that an operator has asked for.
func (c seatChange) checkDeparture(m raft.Member) {
	voters := len(c.leader.voters())
	if c.seats.calm && !m.Learner && voters <= c.plan.seats && c.hasStandby() {
		c.failf(ruleHealthyVoters, "%s removes the healthy voter %x of %v before it promotes a standby", c.leader.machine, m.ID, c.before)
	}
	if c.first && voters > c.seats.ceiling {
		c.reach(stateExchangeResumed)
	}
}

// checkExchange checks a removal that the leader has decided on.
func (c seatChange) checkExchange(m raft.Member) {
	by, timeout, voters := c.leader.machine, c.plan.timeout, len(c.leader.voters())
	// What was in flight when it fell silent may arrive late, and it may return at the last moment.
	worked := slices.ContainsFunc(c.seats.progress[m.ID], func(at time.Duration) bool {
		ago := host.Now() - at
		return ago > 4*timeout && ago < 12*timeout
	})
	switch {
	case worked:
		c.failf(ruleHealthyVoters, "%s removes member %x, which has applied entries within 12 election timeouts", by, m.ID)
	case float64(c.led)*(1+c.plan.drift) < float64(silentAfter*timeout):
		c.failf(ruleOwnSilence, "%s removes member %x, and has led for only %s", by, m.ID, c.led)
	case slices.ContainsFunc(c.seats.turns, func(t *grantedTurn) bool { return t.member == m.ID && t.lasts() }):
		c.failf(ruleHolderStays, "%s removes member %x", by, m.ID)
	case c.seats.permanent[c.machineOf(m.ID)]:
		c.failf(ruleSeats, "%s removes the permanent learner %x", by, m.ID)
	case m.Learner:
	case voters > c.plan.seats:
		c.reach(stateShed)
	case voters < c.plan.seats || !c.hasStandby():
		c.failf(ruleSeats, "%s removes the voter %x of %v, for which there is no standby", by, m.ID, c.before)
	default:
		c.reach(stateExchanged)
	}
	if holder := c.machineOf(m.ID); holder != nil {
		c.seats.exchanged[m.ID] = holder
	}
}

func (c seatChange) checkPromotion(id uint64) {
	voters := c.leader.voters()
	leaves := slices.ContainsFunc(voters, func(v uint64) bool { return c.seats.requested[v] })
	switch {
	case c.seats.permanent[c.machineOf(id)]:
		c.failf(rulePromotions, "%s promotes the permanent learner %x", c.leader.machine, id)
	case len(voters) < c.plan.seats:
	case len(voters) == c.plan.seats && leaves:
		c.reach(stateSuccessorFirst)
	default:
		c.failf(rulePromotions, "%s promotes member %x beside the voters %x", c.leader.machine, id, voters)
	}
}

// machineOf returns the machine whose last member has an ID, or nil.
func (c *cluster) machineOf(id uint64) *machine {
	for _, m := range c.members() {
		if m.member != nil && m.member.id == id {
			return m
		}
	}
	return nil
}

// watchProgress notes when members apply entries that they have not had before.
func (c *cluster) watchProgress() {
	had := map[uint64]uint64{}
	for ; ; time.Sleep(c.plan.timeout) {
		for _, m := range c.members() {
			r := m.running()
			if r == nil || r.state.AppliedIndex() <= had[r.id] {
				continue
			}
			had[r.id] = r.state.AppliedIndex()
			c.seats.progress[r.id] = append(c.seats.progress[r.id], host.Now())
		}
	}
}

// checkExchangedData requires that each machine still has the data of its exchanged members.
func (c *cluster) checkExchangedData() {
	for _, id := range slices.Sorted(maps.Keys(c.seats.exchanged)) {
		m := c.seats.exchanged[id]
		if m.member.id == id { // the removal was not committed
			delete(c.seats.exchanged, id)
			continue
		}
		if !m.holdsData(id) {
			c.failf(ruleExchangedData, "%s has deleted the data of member %x", m, id)
		}
		if m.role == learner {
			c.reach(stateReturns)
		}
	}
}
