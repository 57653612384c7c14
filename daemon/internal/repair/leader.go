// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/raft"
)

// Forward passes the request of a member without a raft log to the leader.
func (s *Service) Forward(ctx context.Context, r Request) (_ Response, err error) {
	r.Member, err = peer.MemberOf(ctx)
	if err != nil {
		return Response{}, err
	}
	brief, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	switch {
	case s.Node.AwaitReadIndex(brief) == nil:
		return s.askLeader(ctx, r), nil
	case len(s.votersWithout(r.Member)) == 0 && len(s.votersWithout(0)) == 1:
		return onlyVoter, nil
	case len(s.votersWithout(r.Member)) == 1 && len(s.votersWithout(0)) == 2:
		return Response{Reason: tooFewVoters.Reason,
			Advice: "on the other voter, run cleatctl recover --force-new-cluster and cleatctl invite, and the printed command here with --discard"}, nil
	}
	return waitf("the other members have no leader"), nil
}

// Handle serves cluster.RequestRepair, as the leader.
func (s *Service) Handle(ctx context.Context, request []byte) ([]byte, error) {
	return serveJSON(ctx, request, s.decide)
}

func (s *Service) decide(ctx context.Context, r Request) (Response, error) {
	if r.Release {
		return s.release(ctx, r)
	}
	s.deciding.Lock()
	defer s.deciding.Unlock()
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return Response{}, err
	}
	if s.Node.Status().Leader != s.Self {
		return Response{}, raft.ErrNoLeader // the caller asks the next leader
	}
	member, listed := cluster.FindMember(s.Node.Members(), r.Member)
	switch {
	case s.Machine.Removed(r.Member):
		return Response{Verdict: Done}, nil
	case !listed:
		return waitf("member %s is not in raft's configuration", hexid.Padded(r.Member)), nil
	case cluster.IsCorrupt(s.Machine):
		return waitf("a CORRUPT alarm is raised, so the data of the other members may be wrong"), nil
	}
	present, refusal := s.checkIdentity(ctx, member, r.Nonce)
	if refusal != nil {
		return *refusal, nil
	}
	found, refusal := s.checkHistory(r)
	if refusal == nil {
		refusal = cmp.Or(s.checkLimit(r), checkSuccessor(r))
	}
	if refusal == nil && !member.Learner {
		refusal = s.checkMajority(ctx, r)
	}
	if refusal != nil {
		return *refusal, nil
	}
	// A majority on old disk images can reach the member's position again with other entries.
	// It has restarted then, and has not run together with the member.
	return s.grant(ctx, r, member, present && found && len(s.Incarnations.Of(r.Member)) > 0)
}

// checkIdentity keeps a clone from evicting its original. present is false for a member that
// has another address now, which it cannot announce without its log.
func (s *Service) checkIdentity(ctx context.Context, m raft.Member, nonce uint64) (present bool, refusal *Response) {
	health, err := s.probe(ctx, m, Probe{})
	switch {
	case err == nil && health.Nonce == nonce:
		return true, nil
	case err == nil, status.Code(err) == codes.Unimplemented:
		return false, &Response{Verdict: Outdated, Reason: fmt.Sprintf("member %s already runs at %s, so this data directory is a copy", hexid.Padded(m.ID), m.Address),
			Advice: "run cleatd join with the arguments that cleatctl invite prints on a member"}
	case errors.Is(err, raft.ErrUnreachable) && s.Incarnations.Silence(m.ID) >= membership.LostAfter*s.Settings.Config().ElectionTimeout:
		return false, nil
	}
	return false, &Response{Reason: fmt.Sprintf("the leader cannot reach this member at %s, where another copy of it may be restarting", m.Address), Advice: nothingToDo}
}

// checkLimit counts by name, which outlasts the member's ID.
func (s *Service) checkLimit(r Request) *Response {
	name := s.MemberName(r.Member)
	earlier := slices.DeleteFunc(s.records(), func(e record) bool { return e.Name != name || !s.isRecent(e) })
	if int64(len(earlier)) < r.Limit {
		return nil
	}
	return &Response{Verdict: Exhausted, Reason: fmt.Sprintf("%s has reached repairs-per-day = %d, so its disk or its memory is probably failing", name, r.Limit),
		Advice: fmt.Sprintf("run cleatctl member remove %s on another member, and replace the hardware before the machine joins again", hexid.Padded(r.Member))}
}

// maxSkew is below the five minutes that an admission tolerates.
const maxSkew = 4 * time.Minute

// checkSuccessor refuses a member whose successor could not join, or would get the cluster key
// that an administrator has taken from the machine.
func checkSuccessor(r Request) *Response {
	switch {
	case time.Since(r.Time).Abs() > maxSkew:
		return &Response{Reason: fmt.Sprintf("its clock and the leader's differ by more than %v, so it could not join again", maxSkew), Advice: "set the clocks"}
	case r.Locked:
		return &Response{Reason: "its CA is locked, and a repair would store the cluster key on this machine",
			Advice: fmt.Sprintf("run cleatctl ca unlock if it still serves; otherwise run cleatctl member remove %s and cleatctl invite on another member, and join again", hexid.Padded(r.Member))}
	}
	return nil
}

// grant records the repair. It removes a member that has stored the recorded token, and
// gives any other a new one.
func (s *Service) grant(ctx context.Context, r Request, m raft.Member, proven bool) (Response, error) {
	e := s.recordOf(r.Member)
	former := e.Token
	registered, _ := s.Machine.Member(m.ID)
	var invitation Response
	if e.Token == "" || e.Token != r.Token || e.Closed || time.Since(e.Time) > maxTokenAge {
		request := pki.TokenRequest{Role: pki.RoleMember, TTL: tokenTTL, Member: cluster.NewID(), By: "repair"}
		if registered.Learner {
			request.Role = pki.RoleLearner
		}
		token, _, err := s.Authority.CreateToken(ctx, request)
		if err != nil {
			return waitf("the leader cannot create a join token: %v", err), nil
		}
		e.Token, e.Successor, e.Closed, e.Time = token.ID(), request.Member, false, time.Now().UTC()
		invitation = Response{Verdict: Invited, Token: token.Text()}
	}
	e.Member, e.Name, e.Cause, e.Proven = m.ID, s.MemberName(m.ID), r.Cause, proven
	e.Uptime, e.Format = s.Machine.Uptime(), registered.Format
	if err := s.store(ctx, e); err != nil {
		return Response{}, err
	}
	if former != "" && former != e.Token { // only now: the recorded token must always be valid
		_, _ = s.Authority.RevokeToken(ctx, former) // it expires otherwise
	}
	if invitation.Verdict == Invited { // not after the removal, which the next leader may finish
		s.Authority.Audit(ctx, audit.Event{Kind: audit.Invite, Message: "repair of a corrupt member granted", By: "repair", Name: e.Name, Subject: e.Member, Detail: e.Cause})
		return invitation, nil
	}
	removed, err := s.Members.RemoveAsLeader(ctx, m)
	if err != nil {
		return Response{}, err
	}
	if !removed {
		return waitf("the other voters cannot commit without this member"), nil
	}
	return Response{Verdict: Done}, nil
}
