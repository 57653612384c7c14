// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"time"

	hraft "github.com/hashicorp/raft"
)

// A member whose directory was replaced by an older copy has forgotten votes and
// entries that the others count on. Config.MayVote gives it time to find that
// out: until then it neither votes nor asks for votes.

var (
	errMayNotVote = errors.New("raft: this member may not vote yet")
	errInstalling = errors.New("raft: this member is installing a checkpoint")
)

func isVoteRequest(rpc hraft.RPC) bool {
	switch rpc.Command.(type) {
	case *hraft.RequestVoteRequest, *hraft.RequestPreVoteRequest:
		return true
	}
	return false
}

// votes reports whether this member may take part in elections.
func (t *Transport) votes() bool {
	select {
	case <-t.config.MayVote:
		return true
	default:
		return t.config.MayVote == nil
	}
}

// awaitMayVote waits for up to an election timeout. Later the candidate has given
// up.
func (t *Transport) awaitMayVote() error {
	if t.votes() {
		return nil
	}
	timeout := time.NewTimer(t.config.LeaderTimeout)
	defer timeout.Stop()
	select {
	case <-t.config.MayVote:
		return nil
	case <-timeout.C:
	case <-t.closed:
	}
	return errMayNotVote
}

// awaitMayCampaign returns nil if this member may ask for a vote.
func (t *Transport) awaitMayCampaign() error {
	if t.installing.Load() {
		return errInstalling
	}
	return t.awaitMayVote()
}

// acceptVoteRequest makes hraft consider a candidate that it would reject
// because it has a leader, if that was silent for the election timeout. hraft
// trusts its leader until a timer of its own expires, after one to two election
// timeouts, and often until a second one does. When one of three members died,
// both others had to wait for theirs: without this, writes stopped for 1.16 s
// in the median. All other conditions for a vote stay as they are, and a
// follower that hears its leader still rejects candidates.
//
// A candidate may have a leader, too: during a transfer it accepts entries and
// remains a candidate. No timer of hraft ever makes it forget that leader.
func (t *Transport) acceptVoteRequest(rpc hraft.RPC) {
	voter := t.config.Raft()
	if voter == nil {
		return
	}
	acceptUnknownCandidate(voter, rpc)
	if voter.State() == hraft.Leader {
		return
	}
	leader, _ := voter.LeaderWithID()
	if leader == "" || t.leaderSilence(voter) < t.config.LeaderTimeout {
		return
	}
	switch request := rpc.Command.(type) {
	case *hraft.RequestPreVoteRequest:
		request.Addr = []byte(leader) // hraft uses the address only to compare it with its leader's
	case *hraft.RequestVoteRequest:
		request.LeadershipTransfer = true
	}
}

// acceptUnknownCandidate makes hraft consider a candidate that is not a voter
// in this member's configuration. hraft rejects those, although raft does not:
// when a leader died right after it had promoted a third member, the second
// lacked that entry, and could neither be elected nor vote for the third, so
// that nobody led until the first was back. A candidate is a voter by its own
// log. hraft still compares the logs, and that of a removed member is shorter
// than those of the majority that removed it.
func acceptUnknownCandidate(voter *hraft.Raft, rpc hraft.RPC) {
	switch request := rpc.Command.(type) {
	case *hraft.RequestPreVoteRequest:
		if known, other := knownVoter(voter, request.ID); !known {
			request.ID = []byte(other) // hraft uses the id for this check only
		}
	case *hraft.RequestVoteRequest:
		if known, _ := knownVoter(voter, request.ID); !known {
			request.ID = nil // hraft skips the check then
		}
	}
}

// knownVoter reports whether this member's configuration has a voter with the id,
// and otherwise returns another voter.
func knownVoter(member *hraft.Raft, id []byte) (known bool, other hraft.ServerID) {
	for _, s := range member.GetConfiguration().Configuration().Servers {
		if s.Suffrage != hraft.Voter {
			continue
		}
		other = s.ID
		if string(id) == string(other) {
			return true, other
		}
	}
	return false, other
}
