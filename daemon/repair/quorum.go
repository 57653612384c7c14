// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"strings"

	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/raft"
)

// Why the removal of the corrupt member does not cost the quorum
//
// A corrupt voter that still runs is useful: it votes and stores entries. Its removal leaves the
// cluster one voter short until the successor has caught up, and the successor needs a working
// cluster to do so. So the leader removes a voter only if this claim holds:
//
//	The remaining voters can commit now, and a majority of them can also read all their data.
//
// The leader checks three conditions. If one fails, the member waits and asks again, and keeps
// serving and voting if it can. The examples have the voters A and B, and the corrupt voter C.
//
//  1. At least two voters remain (checkMajority, at each request).
//
//     Without it, a cluster of A and C would shrink to A. Until the successor has caught up, every
//     write would be acknowledged with a single copy, and be lost with A's disk.
//
//  2. A majority of the remaining voters responds, knows of no corruption, and has verified all
//     its files for this repair (checkMajority, at each request).
//
//     That they run is not enough, because corruption in a block that nobody reads goes unnoticed
//     until the daily scrub. Suppose B has such a block. C is removed, and the quorum now needs
//     both A and B. A request reads the block, and B stops. Without a quorum, A can neither admit
//     C's successor nor grant B's repair, and an operator has to recover the cluster. With C still
//     running as a voter, A and C would have been a quorum. Even while B runs, it cannot send the
//     successor a checkpoint, because that reads all data.
//
//     Only a successful probe shows that a voter is healthy. One that fails, for whatever reason,
//     says nothing about the voter's files, so that voter does not count.
//
//     A voter that has the turn for maintenance does not count, because it is about to stop. One
//     that takes the turn after this check finds C corrupt or gone, and waits.
//
//  3. A majority of the remaining voters can commit now (raft.Node.Remove, which checks this for
//     every removal, just before it proposes the new configuration).
//
//     Suppose B is healthy but far behind, or has stopped since its probe, and A commits with C.
//     Raft uses a new configuration as soon as it is in the log. So not even the removal itself
//     could be committed without B.
//
// The leader decides one request at a time (Service.deciding), so each decision sees the
// configuration that the previous one has left. If the leader itself is corrupt, it transfers its
// leadership instead of removing itself, and the next leader repeats all checks. A learner is not
// part of any quorum, so conditions 1 and 2 do not apply to it.
//
// What is not covered:
//
//   - A voter that fails after the checks. A cluster of three tolerates no further failure until
//     the successor is promoted.
//   - A file that becomes corrupt after its verification, whose result counts for an hour.

// The responses for clusters that are too small for a repair.
var (
	onlyVoter = Response{
		Reason: "it is the only voter",
		Advice: "stop cleatd, save what is readable with cleatd salvage, " +
			"then restore that file or a backup with cleatd restore",
	}
	tooFewVoters = Response{
		Reason: "a repair needs three voters, and this cluster has fewer",
		Advice: "make the other voter the leader with cleatctl move-leader, " +
			"then add a member with cleatctl invite: the repair then continues",
	}
)

// minRemainingVoters is condition 1.
const minRemainingVoters = 2

// checkMajority checks conditions 1 and 2 for the removal of a voter.
func (s *Service) checkMajority(ctx context.Context, r Request) *Response {
	remaining := withoutMember(votersOf(s.Node.Members()), r.Member)
	if len(remaining) < minRemainingVoters {
		return &tooFewVoters
	}
	holder := membership.TurnHolder(s.Machine)
	staying := withoutMember(remaining, holder)
	if !isMajority(len(staying), len(remaining)) {
		return &Response{
			Reason: s.MemberName(holder) + " has the turn for maintenance, and the other voters are no majority",
			Advice: "the repair continues once that turn has ended",
		}
	}
	// The first survey reads no files. It spares the voters a pass if the repair must wait anyway.
	surveys := []survey{{}, {pass: passBeforeRemoval(r.Member)}}
	for _, q := range surveys {
		unhealthy := s.runSurvey(ctx, q, staying)
		healthy := len(staying) - len(unhealthy)
		if !isMajority(healthy, len(remaining)) {
			return &Response{
				Reason: "the other voters are no healthy majority: " + strings.Join(unhealthy, ", "),
				Advice: "the repair continues once they run and have verified their files; " +
					"if one is corrupt too, make a healthy one the leader with cleatctl move-leader, " +
					"then add a member with cleatctl invite",
			}
		}
	}
	return nil
}

func isMajority(some, all int) bool { return some > all/2 }

// votersOf returns the members that are no learners.
func votersOf(members []raft.Member) []raft.Member {
	var voters []raft.Member
	for _, m := range members {
		if !m.Learner {
			voters = append(voters, m)
		}
	}
	return voters
}

// withoutMember returns the members other than the one with the given ID.
func withoutMember(members []raft.Member, id uint64) []raft.Member {
	var others []raft.Member
	for _, m := range members {
		if m.ID != id {
			others = append(others, m)
		}
	}
	return others
}
