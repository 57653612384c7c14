// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"fmt"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"
)

// sending checks a request that the member writes to the network.
func (m *Member) sending(request any) {
	switch r := request.(type) {
	case *hraft.AppendEntriesRequest:
		m.sendingEntries(r)
	case *hraft.InstallSnapshotRequest:
		p := position{r.LastLogIndex, r.LastLogTerm}
		m.lead(m.history.term(r.Term))
		m.commit("sends a checkpoint at", p)
		sent, want := decodeConfiguration(r.ConfigurationIndex, r.Configuration), m.history.configurationAt(p)
		if want.voters != nil && (sent.index != want.index || !slices.Equal(sent.voters, want.voters)) {
			m.failf(ruleOneLog, "sends a checkpoint at %s with the voters %x of entry %d, not with %x of entry %d", p, sent.voters, sent.index, want.voters, want.index)
		}
	case *hraft.RequestVoteRequest:
		m.campaigning(r)
		m.Emit(Campaigns)
	}
}

func previousOf(r *hraft.AppendEntriesRequest) position {
	return position{r.PrevLogEntry, r.PrevLogTerm}
}

// lastOf returns the entry that a member has once it has accepted a request.
func lastOf(r *hraft.AppendEntriesRequest) position {
	if n := len(r.Entries); n > 0 {
		return positionOf(r.Entries[n-1])
	}
	return previousOf(r)
}

func (m *Member) sendingEntries(r *hraft.AppendEntriesRequest) {
	h, t, previous, last := m.history, m.history.term(r.Term), previousOf(r), lastOf(r)
	m.lead(t)
	for _, l := range r.Entries {
		m.record(previous, l)
		previous = positionOf(l)
	}
	if last.term > r.Term || t.first > 0 && !h.leaderHas(r.Term, last) {
		m.failf(ruleOneLog, "sends %s in term %d, where its log had %s", last, r.Term, h.at(r.Term, last.index))
	}
	if r.LeaderCommitIndex > last.index {
		m.failf(ruleCommits, "commits entry %d in a message that ends with %s", r.LeaderCommitIndex, last)
	}
	m.commit(fmt.Sprint("commits in term ", r.Term), h.at(last.term, r.LeaderCommitIndex))
	if len(r.Entries) == 0 {
		return
	}
	if r.Term < h.committed.term {
		m.reach(stateStaleLeader)
	}
	m.Emit(Appends)
}

// arrival is a request, with what the member was like when it arrived.
type arrival struct {
	request       any
	term, voted   uint64
	end           position
	changes       int // negative: one was in progress
	installations int
	at            time.Duration
	contact       contact
	halted        bool
}

func (m *Member) receiving(request any) arrival {
	if _, ok := request.(*hraft.TimeoutNowRequest); ok {
		m.orderedIn = m.term
	}
	a := arrival{request, m.past.term, m.past.vote.term, m.end, m.changes, m.installations, m.config.Now(), m.contact, m.halted}
	if m.changing > 0 || m.installing {
		a.changes = -1
	}
	return a
}

// responding checks a response without an error that the member writes to the network. Any
// time may have passed since it was decided.
func (m *Member) responding(a arrival, accepted bool) {
	if accepted && a.halted && namesEntry(a.request) {
		m.failf(ruleHalts, "accepts a %T that has arrived after its failure", a.request)
	}
	switch r := a.request.(type) {
	case *hraft.AppendEntriesRequest:
		if accepted {
			m.acceptedEntries(a, r)
		} else {
			m.refusedEntries(a, r)
		}
	case *hraft.InstallSnapshotRequest:
		if !accepted {
			return
		}
		if m.installations == a.installations {
			m.reach(stateInstallDeclined)
		} else {
			m.installing = false
		}
		m.checkTerm(r.Term, a.term)
		m.acknowledge(r.Term, position{r.LastLogIndex, r.LastLogTerm})
	case *hraft.RequestVoteRequest:
		if accepted {
			m.grant(a, vote{r.Term, parseID(r.Addr)})
		}
	case *hraft.RequestPreVoteRequest:
		if accepted {
			m.grantPreVote(a, vote{r.Term, parseID(r.Addr)})
		}
	}
}

func namesEntry(request any) bool {
	return slices.Contains([]Kind{CommitNotice, Entries, Installation}, kindOf(request))
}

func (m *Member) grant(a arrival, v vote) {
	if a.voted == v.term {
		m.reach(stateVoteRepeated)
	}
	m.cast(v)
	m.checkTerm(v.term, a.term)
	if m.granted[v.term] != v.candidate {
		m.failf(ruleSynced, "grants %x a vote in term %d that it has not stored", v.candidate, v.term)
	}
}

// checkTerm checks the term of an accepted request against one that the member had
// reached before.
func (m *Member) checkTerm(accepted, reached uint64) {
	switch {
	case accepted > m.term:
		m.failf(ruleSynced, "accepts a request of term %d, and has stored term %d", accepted, m.term)
	case accepted >= reached:
	case m.isSuspect():
		m.history.abandoned = true
	default:
		m.failf(ruleTerms, "accepts a request of term %d in term %d", accepted, reached)
	}
}

func (m *Member) acceptedEntries(a arrival, r *hraft.AppendEntriesRequest) {
	last := lastOf(r)
	if last.index == 0 { // a heartbeat is handled beside hashicorp/raft, which may be storing a term
		m.checkTerm(r.Term, a.voted)
		return
	}
	m.checkTerm(r.Term, a.term)
	m.contact = contact{r.Term, a.at}
	if len(r.Entries) == 0 && m.led > 0 && !m.has(last) {
		return // a former leader may still be writing it; such a response counts for no commit
	}
	m.acknowledge(r.Term, last)
	if len(r.Entries) == 0 {
		return
	}
	if m.history.contains(a.end, last) {
		m.reach(stateRepeated)
	}
	m.Emit(Acknowledges)
}

func (m *Member) acknowledge(number uint64, p position) {
	t := m.history.term(number)
	t.synced[m.ID], m.past.highest = max(t.synced[m.ID], p.index), max(m.past.highest, p.index)
	if m.term > number { // the next leader may have overwritten it since
		return
	}
	if !m.has(p) {
		m.failf(ruleSynced, "acknowledges %s, and its synced log ends with %s", p, m.end)
	}
	m.promise(p)
}

// refusedEntries notes a refusal without a reason, which makes the leader go back in its
// log until it needs a checkpoint.
func (m *Member) refusedEntries(a arrival, r *hraft.AppendEntriesRequest) {
	if m.term == r.Term && a.changes == m.changes && m.has(previousOf(r)) {
		m.refusal = fmt.Sprintf("has refused entries after %s, when its log ended with %s", previousOf(r), m.end)
	}
	if m.term == r.Term && m.vote == (vote{r.Term, m.ID}) {
		m.Emit(Loses)
	}
}

// reportRefusal is called when the member applies entries. By then it has told whether
// the refusal was due to a failure.
func (m *Member) reportRefusal() {
	if m.refusal != "" && !m.failed {
		m.failf(ruleCheckpoint, "%s", m.refusal)
	}
}
