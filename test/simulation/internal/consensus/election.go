// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"time"

	hraft "github.com/hashicorp/raft"
)

// contact is the last message of a leader that a member has accepted.
type contact struct {
	term    uint64
	arrived time.Duration
}

// campaigning checks a request for a vote. A transfer of the leadership needs no pre-vote.
func (m *Member) campaigning(r *hraft.RequestVoteRequest) {
	t := m.history.term(r.Term)
	t.candidates[m.ID] = position{r.LastLogIndex, r.LastLogTerm}
	if r.Term > m.term {
		m.failf(ruleSynced, "asks for votes in term %d, and has stored term %d", r.Term, m.term)
	}
	if !r.LeadershipTransfer && !t.preVoted[m.ID] {
		m.failf(rulePreVote, "asks for votes in term %d without a pre-vote", r.Term)
	}
}

// grantPreVote requires that the member has not just heard from another leader.
func (m *Member) grantPreVote(a arrival, v vote) {
	m.history.term(v.term).preVoted[v.candidate] = true
	leader, silence := m.history.term(a.contact.term).leader, m.config.Now()-a.contact.arrived
	follows := leader != nil && a.contact.term == m.term && m.orderedIn != m.term
	if follows && leader.ID != v.candidate && silence < m.config.Loyalty {
		m.failf(rulePreVote, "grants %x a pre-vote %s after a message of its leader %s", v.candidate, silence, leader.Name)
	}
}
