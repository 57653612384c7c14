// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

// Handle serves cluster.RequestRepair, as the leader. It fails with raft.ErrNoLeader if the caller
// should ask the next leader. A refusal is a Response, not an error.
func (s *Service) Handle(ctx context.Context, request []byte) ([]byte, error) {
	return serveJSON(ctx, request, func(ctx context.Context, r Request) (Response, error) {
		if r.Release {
			return s.release(ctx, r)
		}
		return s.decide(ctx, r)
	})
}

// decide checks a corrupt member's request, and grants the next step of its repair. No check relies
// on the result for an earlier request, which another leader may have handled long ago.
func (s *Service) decide(ctx context.Context, r Request) (Response, error) {
	s.deciding.Lock()
	defer s.deciding.Unlock()
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return Response{}, err
	}
	if s.Node.Status().Leader != s.Self {
		return Response{}, raft.ErrNoLeader
	}
	member, listed := cluster.FindMember(s.Node.Members(), r.Member)
	switch {
	case s.Machine.Removed(r.Member): // the member has missed the response to an earlier request
		return Response{Verdict: Done}, nil
	case !listed:
		return waitf("member %s is not in raft's configuration", hexid.Padded(r.Member)), nil
	case cluster.IsCorrupt(s.Machine):
		return waitf("a CORRUPT alarm is raised, so the data of the other members may be wrong"), nil
	}
	p, refusal := s.checkRequest(ctx, r, member)
	if refusal != nil {
		return *refusal, nil
	}
	return s.grant(ctx, r, member, p)
}

// checkRequest returns the first reason not to remove the member. If there is none, it returns what
// the checks have proved about the member's data. A proof that does not hold is no reason to
// refuse: the repair proceeds, and the old data stays.
func (s *Service) checkRequest(ctx context.Context, r Request, member raft.Member) (proof, *Response) {
	atOwnAddress, refusal := s.checkIdentity(ctx, member, r.Nonce)
	if refusal != nil {
		return proof{}, refusal
	}
	logHasPosition, refusal := s.checkHistory(r)
	if refusal != nil {
		return proof{}, refusal
	}
	if refusal := s.checkLimit(r); refusal != nil {
		return proof{}, refusal
	}
	if refusal := checkSuccessor(r); refusal != nil {
		return proof{}, refusal
	}
	if !member.Learner {
		if refusal := s.checkMajority(ctx, r); refusal != nil {
			return proof{}, refusal
		}
	}
	return proof{
		logHasPosition: logHasPosition,
		ranTogether:    len(s.Incarnations.Of(r.Member)) > 0,
		atOwnAddress:   atOwnAddress,
	}, nil
}

// checkIdentity keeps a clone from evicting its original. A copy of a data directory has the
// member's certificate, and a copy of a running member's files may well look corrupt. Starting it
// would otherwise remove a healthy member.
//
// So the leader probes the member's address in raft's configuration, and compares the nonce of the
// process there with that of the request. If nothing is at that address, the member may have moved,
// which it cannot announce without its log. But its original may also be restarting, so the request
// passes only after a silence that is longer than a restart, and atOwnAddress is false.
func (s *Service) checkIdentity(
	ctx context.Context, m raft.Member, nonce uint64,
) (atOwnAddress bool, refusal *Response) {
	health, err := s.probe(ctx, m, Probe{})
	if err == nil && health.Nonce == nonce {
		return true, nil
	}
	if err == nil { // another process runs there
		return false, &Response{
			Verdict: Outdated,
			Reason: fmt.Sprintf("member %s already runs at %s, so this data directory is a copy",
				hexid.Padded(m.ID), m.Address),
			Advice: "run cleatd join with the arguments that cleatctl invite prints on a member",
		}
	}
	longerThanRestart := membership.LostAfter * s.Settings.Config().ElectionTimeout
	hasMoved := errors.Is(err, raft.ErrUnreachable) && s.Incarnations.Silence(m.ID) >= longerThanRestart
	if hasMoved {
		return false, nil
	}
	return false, &Response{
		Reason: fmt.Sprintf("the leader cannot reach this member at %s, where another copy of it may be restarting",
			m.Address),
		Advice: nothingToDo,
	}
}

// checkLimit refuses a machine that was repaired too often, so that failing hardware gets an
// operator's attention. It counts by name, because each repair changes the member's ID.
func (s *Service) checkLimit(r Request) *Response {
	name := s.MemberName(r.Member)
	var recent int64
	for _, rec := range s.records() {
		if rec.Name == name && s.isRecent(rec) {
			recent++
		}
	}
	if recent < r.Limit {
		return nil
	}
	return &Response{
		Verdict: Exhausted,
		Reason: fmt.Sprintf("%s has reached repairs-per-day = %d, so its disk or its memory is probably failing",
			name, r.Limit),
		Advice: fmt.Sprintf("run cleatctl member remove %s on another member, "+
			"and replace the hardware before the machine joins again", hexid.Padded(r.Member)),
	}
}

// maxSkew is the greatest difference between the clocks of the member and the leader. It is below
// the five minutes that an admission tolerates.
const maxSkew = 4 * time.Minute

// checkSuccessor refuses a member whose successor could not join, which would leave the cluster a
// member short. It also refuses one whose CA is locked: an administrator has taken the cluster key
// from that machine, and the successor's join would store it there again.
func checkSuccessor(r Request) *Response {
	if time.Since(r.Time).Abs() > maxSkew {
		return &Response{
			Reason: fmt.Sprintf("its clock and the leader's differ by more than %v, so it could not join again",
				maxSkew),
			Advice: "set the clocks",
		}
	}
	if r.Locked {
		return &Response{
			Reason: "its CA is locked, and a repair would store the cluster key on this machine",
			Advice: fmt.Sprintf("run cleatctl ca unlock if it still serves; otherwise run cleatctl member remove %s "+
				"and cleatctl invite on another member, and join again", hexid.Padded(r.Member)),
		}
	}
	return nil
}
