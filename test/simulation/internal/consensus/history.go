// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"

	hraft "github.com/hashicorp/raft"
)

// position is the place of an entry. A term of zero is unknown.
type position struct{ index, term uint64 }

func positionOf(l *hraft.Log) position { return position{l.Index, l.Term} }

func (p position) String() string { return fmt.Sprintf("entry %d of term %d", p.index, p.term) }

// olderThan orders the ends of logs as an election does.
func (p position) olderThan(o position) bool {
	return cmp.Or(cmp.Compare(p.term, o.term), cmp.Compare(p.index, o.index)) < 0
}

// history is all entries that the leaders of a cluster have made. They form a tree, in
// which each term is a branch. So the last entry of a log stands for all of it.
//
//	term 2:  1 2 3 4 5
//	term 3:        └ 5 6
//	term 5:          └ 6 7 8
type history struct {
	origin    uint64 // the last index before the history, after a recovery or a restore
	terms     map[uint64]*term
	branches  []*term // the terms that have entries, in their order
	entries   map[position]*entry
	committed position
	pasts     map[uint64]*past // by member ID
	abandoned bool

	applied    map[uint64]*application // by index
	appliedEnd uint64
}

type term struct {
	number     uint64
	leader     *Member
	first      uint64 // index of its first entry; zero: none yet
	parent     uint64 // term of the entry before that
	configs    []configuration
	candidates map[uint64]position // the ends of their logs
	preVoted   map[uint64]bool     // the candidates that have got a pre-vote
	votes      map[uint64]uint64   // candidates by voter
	synced     map[uint64]uint64   // by member: the highest index that counts for a commit in this term
	committed  position            // the last entry whose commit this term has brought about
}

type entry struct {
	kind hraft.LogType
	sum  uint32
}

func entryOf(l *hraft.Log) entry { return entry{l.Type, crc32.ChecksumIEEE(l.Data)} }

// configuration is the voters from an index on. Those of an origin are unknown.
type configuration struct {
	index  uint64
	voters []uint64
}

func decodeConfiguration(index uint64, data []byte) configuration {
	c := configuration{index: index}
	for _, s := range hraft.DecodeConfiguration(data).Servers {
		if s.Suffrage == hraft.Voter {
			c.voters = append(c.voters, parseID([]byte(s.ID)))
		}
	}
	return c
}

func parseID(text []byte) uint64 {
	id, _ := strconv.ParseUint(string(text), 16, 64) // zero is nobody
	return id
}

func (h *history) term(number uint64) *term {
	if h.terms[number] == nil {
		h.terms[number] = &term{
			number: number, candidates: map[uint64]position{}, preVoted: map[uint64]bool{}, votes: map[uint64]uint64{}, synced: map[uint64]uint64{},
		}
	}
	return h.terms[number]
}

// at returns the entry at an index of the log of a term's leader.
func (h *history) at(number, index uint64) position {
	for t := h.terms[number]; t != nil && t.first > 0; t = h.terms[t.parent] {
		if index >= t.first {
			return position{index, t.number}
		}
	}
	return position{index, 0}
}

// leaderHas reports whether an entry lies on the branch of a term.
func (h *history) leaderHas(number uint64, p position) bool {
	return p.index <= h.origin || h.at(number, p.index) == p
}

// contains reports whether the log that ends with one entry has another.
func (h *history) contains(end, p position) bool {
	return p.index <= end.index && h.leaderHas(end.term, p)
}

// configurationAt returns the newest configuration of the log that ends with an entry.
func (h *history) configurationAt(p position) configuration {
	for t := h.terms[p.term]; t != nil && t.first > 0; t = h.terms[t.parent] {
		for _, c := range slices.Backward(t.configs) {
			if c.index <= p.index {
				return c
			}
		}
		p.index = min(p.index, t.first-1)
	}
	return configuration{}
}

// record notes an entry that the member stores or sends after another.
func (m *Member) record(previous position, l *hraft.Log) {
	h, p, e := m.history, positionOf(l), entryOf(l)
	if p.index != previous.index+1 || p.term < previous.term {
		m.failf(ruleLog, "has %s after %s", p, previous)
		return
	}
	if p.index == 1 && len(h.branches) == 1 && h.committed.index == 0 { // an interrupted bootstrap is repeated
		h.branches = nil
		delete(h.terms, p.term)
		delete(h.entries, p)
	}
	known := h.entries[p]
	if known == nil {
		h.entries[p] = &e
		m.create(previous, l)
	} else if *known != e {
		m.failf(ruleMatching, "has other data in %s than its leader", p)
	}
	if !h.leaderHas(p.term, previous) {
		m.failf(ruleMatching, "has %s after %s, and its leader after %s", p, previous, h.at(p.term, previous.index))
	}
}

// create notes a new entry, which only the leader of its term may make.
func (m *Member) create(previous position, l *hraft.Log) {
	h, t := m.history, m.history.term(l.Term)
	m.lead(t)
	if t.first == 0 {
		m.branch(t, previous)
	}
	if l.Type != hraft.LogConfiguration {
		return
	}
	before, next := h.configurationAt(previous), decodeConfiguration(l.Index, l.Data)
	t.configs = append(t.configs, next)
	// The leader reads its commit index at some time after the previous change.
	for _, id := range next.voters {
		if has := h.past(id).highest; before.voters != nil && !slices.Contains(before.voters, id) && has < before.index {
			m.failf(rulePromotes, "promotes %x with %s; it has acknowledged entry %d, and entry %d was committed before", id, positionOf(l), has, before.index)
		}
	}
}

// lead notes that the member acts as the leader of a term.
func (m *Member) lead(t *term) {
	switch {
	case t.leader == m:
		return
	case t.leader != nil:
		m.failf(ruleOneLeader, "leads in term %d, as %s did", t.number, t.leader.Name)
	case m.past.led > 2: // the founder leads in terms 1 and 2
		m.reach(stateLeadsAgain)
	}
	if m.led > 2 {
		m.reach(stateLeadsAgainAlive)
	}
	t.leader, m.led, m.past.led = m, t.number, t.number
}

// branch notes the first entry of a term, which follows the log of the election.
func (m *Member) branch(t *term, previous position) {
	h := m.history
	t.first, t.parent = previous.index+1, min(previous.term, t.number-1) // no cycle, even in an abandoned history
	voters := h.configurationAt(previous).voters
	if voters != nil && !isMajority(voters, func(id uint64) bool { return t.votes[id] == m.ID }) {
		m.failf(ruleOneLeader, "leads in term %d with the votes %x of %x", t.number, t.votes, voters)
	}
	at, _ := slices.BinarySearchFunc(h.branches, t, func(a, b *term) int { return cmp.Compare(a.number, b.number) })
	for _, earlier := range h.branches[:at] {
		if !h.contains(previous, earlier.committed) {
			m.failf(ruleComplete, "leads in term %d after %s, without %s", t.number, previous, earlier.committed)
		}
	}
	h.branches = slices.Insert(h.branches, at, t)
}

// commit checks an entry that the member treats as committed.
func (m *Member) commit(verb string, p position) {
	h := m.history
	if h.contains(h.committed, p) {
		return
	}
	if !h.contains(p, h.committed) {
		m.failf(ruleCommits, "%s %s, but %s is committed", verb, p, h.at(h.committed.term, min(p.index, h.committed.index)))
		return
	}
	for i, t := range slices.Backward(h.branches) {
		if !h.leaderHas(t.number, p) || !h.hasQuorum(t, max(p.index, t.first)) {
			continue
		}
		for _, later := range h.branches[i+1:] {
			if !h.leaderHas(later.number, p) {
				m.failf(ruleComplete, "%s %s, which %s lacked as the leader of term %d", verb, p, later.leader.Name, later.number)
			}
		}
		if p.term < t.number && p.index > 1 {
			m.reach(stateInherited)
		}
		h.committed, t.committed = p, p
		return
	}
	m.failf(ruleCommits, "%s %s; the voters are %x, and in that term the members have synced %s",
		verb, p, h.configurationAt(p).voters, describeSynced(h.term(p.term)))
}

// hasQuorum reports whether a majority has synced an entry in its own term. The leader
// counts by its newest configuration, which may come after the entry.
func (h *history) hasQuorum(t *term, index uint64) bool {
	synced := func(id uint64) bool { return t.synced[id] >= index }
	voters := h.configurationAt(h.at(t.number, index-1)).voters
	if voters == nil {
		voters = []uint64{t.leader.ID}
	}
	return isMajority(voters, synced) ||
		slices.ContainsFunc(t.configs, func(c configuration) bool { return c.index >= index && isMajority(c.voters, synced) })
}

func describeSynced(t *term) string {
	byID := map[string]uint64{}
	for id, index := range t.synced {
		byID[strconv.FormatUint(id, 16)] = index
	}
	return fmt.Sprint(byID)
}
