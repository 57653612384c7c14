// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"fmt"
	"time"

	"github.com/cleatd/cleat/raft"
)

// Start describes one start of a member.
type Start struct {
	Name        string // for messages
	Cluster, ID uint64
	Disk        Disk
	KeepsLog    bool                // the log stays far below its trailing bytes, and nothing trims it
	Emit        func(Event)         // it may block
	Intercept   func(Exchange) Fate // decides about each request, and about its response
	Go          func(func())        // starts a goroutine in the member's process
}

// Member is one start of a member, as the checker sees it.
type Member struct {
	Start
	config   Config
	history  *history
	past     *past
	machine  raft.Machine
	digestAt func(index uint64) (uint32, bool)
	network  *network // nil without one

	opened  bool
	pending func() // reports the first violation before that
	suspect bool   // it is unreliable, and has lost something or runs twice
	failed  bool   // it has met an error, after which it may refuse anything
	halted  bool   // raft has reported a fatal error

	term    uint64            // in its store
	vote    vote              // in its store
	granted map[uint64]uint64 // candidates by term: the votes that its store has held
	end     position          // of its synced log, or of its state if that is ahead
	applied uint64
	led     uint64 // the last term in which it led

	contact   contact // heartbeats do not count, because hashicorp/raft may not see them
	orderedIn uint64  // the last term in which it was told to campaign

	changes, changing int    // of its log: how many have begun, and are in progress
	overwritten       bool   // it has deleted the end of its log, and not written since
	installing        bool   // from an installation until the response to it
	installations     int    // so far
	refusal           string // describes a needless refusal of entries
	accepted          []byte // the last request that it has accepted, of those that name an entry
	hint              int    // where in a file the last entry was found
}

type vote struct{ term, candidate uint64 }

// past is what a member has promised in all its starts.
type past struct {
	term    uint64
	vote    vote
	entry   position // the last one that it has acknowledged or applied, and must still have
	highest uint64   // index that it has ever acknowledged
	durable uint64   // index up to which its state is durable

	latest       *Member
	led          uint64
	installation []byte // the last request for one
	checkpoint   func() // sends the last one again
	received     delivery
	unreliable   bool // see Checker.LosePast
}

// delivery is the last checkpoint that a member has received.
type delivery struct {
	from uint64
	data []byte
}

// LastCheckpoint returns the last checkpoint that any start of the member has received,
// or nil.
func (m *Member) LastCheckpoint() (from uint64, data []byte) {
	return m.past.received.from, m.past.received.data
}

func (h *history) past(id uint64) *past {
	if h.pasts[id] == nil {
		h.pasts[id] = new(past)
	}
	return h.pasts[id]
}

// Observe changes a configuration for raft.Open, and returns the machine for it. If that
// succeeds, the caller must call Opened.
func (c *Checker) Observe(s Start, config *raft.Config, inner raft.Machine) (*Member, raft.Machine) {
	h := c.history(s.Cluster)
	m := &Member{Start: s, config: c.config, history: h, past: h.past(s.ID), machine: inner, digestAt: config.DigestAt, granted: map[uint64]uint64{}}
	config.WrapStores = m.wrapStores
	if config.Network != nil {
		m.network = newNetwork(m, config.Network)
		config.Network = m.network
	}
	fatal := config.Fatal
	config.Fatal = func(err error) {
		m.failed, m.halted = true, true
		m.observe(m.repeatAccepted)
		fatal(err)
	}
	return m, machine{inner, m}
}

// repeatAccepted lets a request arrive between a fatal error and the close of the network.
func (m *Member) repeatAccepted() {
	if m.accepted != nil {
		m.deliver(m.accepted)
		time.Sleep(time.Microsecond)
	}
}

// Opened notes that the member has accepted its files. One that refuses them may have
// lost anything.
func (m *Member) Opened() {
	m.opened = true
	if m.pending != nil {
		m.config.Outside(m.pending)
	}
}

// observe runs the checker's code on a goroutine of the member.
func (m *Member) observe(do func()) { m.config.Outside(do) }

func (m *Member) emit(e Event) { m.observe(func() { m.Emit(e) }) }

func (m *Member) reach(state string) { m.config.Reach(state) }

func (m *Member) failf(rule, format string, args ...any) {
	if m.history.abandoned {
		return
	}
	report := func() { m.config.Fail(rule, fmt.Sprintf("%s (%x) %s", m.Name, m.ID, fmt.Sprintf(format, args...))) }
	if m.opened {
		report()
	} else if m.pending == nil {
		m.pending = report
	}
}

// isSuspect reports whether the member's past may not be that of this start.
func (m *Member) isSuspect() bool {
	if m.past.unreliable && m.past.latest != m {
		m.suspect, m.past.latest.suspect = true, true
	}
	return m.suspect
}

// checkPast compares what the member has found on its disk with what it has promised.
func (m *Member) checkPast() {
	p, lost := m.past, ""
	switch {
	case m.term < p.term && p.term > 1: // a bootstrap begins again
		lost = fmt.Sprintf("in term %d, and was in term %d", m.term, p.term)
	case m.term == p.vote.term && m.vote != p.vote:
		lost = fmt.Sprintf("without its vote for %x in term %d", p.vote.candidate, p.vote.term)
	case !m.has(p.entry):
		lost = fmt.Sprintf("with a log that ends with %s, and has acknowledged %s", m.end, p.entry)
	case m.applied < p.durable:
		lost = fmt.Sprintf("with the state of entry %d, and that of entry %d was durable", m.applied, p.durable)
	}
	if p.latest != nil && p.latest.installing {
		m.reach(stateInstallCrash)
	}
	p.latest = m
	m.suspect = lost != "" && p.unreliable
	if lost != "" && !m.suspect {
		m.failf(ruleKeeps, "starts %s", lost)
	}
}

// has reports whether the member has synced an entry.
func (m *Member) has(p position) bool { return m.history.contains(m.end, p) }

// HasLogOf reports whether the member's log is new enough to get the other's vote.
func (m *Member) HasLogOf(other *Member) bool { return !m.end.olderThan(other.end) }

// HasLed reports whether this start of the member has won an election.
func (m *Member) HasLed() bool { return m.led != 0 }

// promise notes that others rely on an entry of the member.
func (m *Member) promise(p position) {
	if p.index > m.past.entry.index {
		m.past.entry = p
	}
}

// release ends the member's promise for the entries that a log lacks.
func (m *Member) release(end position) {
	for p := &m.past.entry; !m.isSuspect() && !m.history.contains(end, *p); {
		*p = m.history.at(p.term, p.index-1)
	}
}

// enter notes a term that the member has stored.
func (m *Member) enter(number uint64) {
	if number < m.term && m.term > 1 {
		m.failf(ruleTerms, "stores term %d after term %d", number, m.term)
	}
	m.term, m.past.term = number, max(m.past.term, number)
}

// storedVote notes the vote in the member's store. One of an earlier term has no effect.
func (m *Member) storedVote() {
	if m.vote.term != m.term || m.vote.candidate == 0 {
		return
	}
	m.granted[m.term] = m.vote.candidate
	m.cast(m.vote)
	if end, known := m.history.term(m.term).candidates[m.vote.candidate]; known && end.olderThan(m.past.entry) {
		m.failf(ruleVotesWell, "votes for %x, whose log ends with %s, and has acknowledged %s", m.vote.candidate, end, m.past.entry)
	}
}

// cast notes a vote in the store or on the wire.
func (m *Member) cast(v vote) {
	if m.isSuspect() {
		m.history.abandoned = true
	}
	t := m.history.term(v.term)
	if earlier := t.votes[m.ID]; earlier != 0 && earlier != v.candidate {
		m.failf(ruleVotesOnce, "votes for %x in term %d, and has voted for %x", v.candidate, v.term, earlier)
	}
	for _, other := range t.votes {
		if other != v.candidate {
			m.reach(stateSplitVote)
		}
	}
	t.votes[m.ID] = v.candidate
	if v.term > m.past.vote.term {
		m.past.vote = v
	}
}
