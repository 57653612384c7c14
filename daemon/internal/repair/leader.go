// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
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

// checkHistory reports whether this leader's log has the member's position, and so all of
// its history. It refuses a member that may have the only copy of committed entries.
func (s *Service) checkHistory(r Request) (found bool, refusal *Response) {
	end, err := s.Node.LogEnd()
	if err != nil {
		return false, new(waitf("the leader cannot read its log: %v", err))
	}
	at := r.Position
	if at.Term == 0 {
		return false, nil
	}
	// If the log begins later but in the same term, one leader has written both entries.
	index := max(at.Index, s.Node.Status().First)
	term := s.Node.TermAt(index)
	differs := at.Index > end.Index || term != 0 && (term < at.Term || term > at.Term && index == at.Index)
	if at.Compare(end) > 0 || r.Committed && differs {
		return false, &Response{Verdict: Outdated,
			Reason: fmt.Sprintf("the leader lacks entry %d of term %d, so this member may have the only copy of committed entries", at.Index, at.Term),
			Advice: "save its data with cleatd salvage (man cleatd-salvage)"}
	}
	return term == at.Term, nil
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

// checkMajority requires that a majority of the voters that remain has verified its files. A
// corrupt one cannot send the successor a checkpoint, and stops when a request needs the block,
// which may take the quorum. The removal itself then checks that they can commit.
func (s *Service) checkMajority(ctx context.Context, r Request) *Response {
	voters := s.votersWithout(r.Member)
	if len(voters) < 2 {
		return &tooFewVoters
	}
	for _, p := range []Probe{{}, {Pass: r.Member}} { // the cheap round first
		if unfit := s.survey(ctx, voters, p, true); len(voters)-len(unfit) <= len(voters)/2 {
			return &Response{Reason: "the other voters are no healthy majority: " + strings.Join(unfit, ", "),
				Advice: "the repair continues once they run and have verified their files; if one is corrupt too, make a healthy one the leader with cleatctl move-leader, then add a member with cleatctl invite"}
		}
	}
	return nil
}

var (
	onlyVoter    = Response{Reason: "it is the only voter", Advice: "stop cleatd, save what is readable with cleatd salvage, then restore that file or a backup with cleatd restore"}
	tooFewVoters = Response{Reason: "a repair needs three voters, and this cluster has fewer",
		Advice: "make the other voter the leader with cleatctl move-leader, then add a member with cleatctl invite: the repair then continues"}
)

func (s *Service) votersWithout(id uint64) []raft.Member {
	return slices.DeleteFunc(s.Node.Members(), func(m raft.Member) bool { return m.Learner || m.ID == id })
}

// survey describes the members that are not healthy. One of an older version cannot tell.
func (s *Service) survey(ctx context.Context, members []raft.Member, p Probe, trustOlder bool) (unfit []string) {
	unfit = make([]string, len(members))
	var probes sync.WaitGroup
	for i, m := range members {
		probes.Go(func() {
			switch health, err := s.probe(ctx, m, p); {
			case health.Corrupt:
				unfit[i] = s.MemberName(m.ID) + " is corrupt"
			case err == nil, trustOlder && status.Code(err) == codes.Unimplemented:
			case p.Pass != 0:
				unfit[i] = s.MemberName(m.ID) + " has not verified its files yet"
			default:
				unfit[i] = s.MemberName(m.ID) + " does not respond"
			}
		})
	}
	probes.Wait()
	return slices.DeleteFunc(unfit, func(text string) bool { return text == "" })
}

func (s *Service) probe(ctx context.Context, m raft.Member, p Probe) (Health, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*cluster.StatusTimeout) // longer than a dial; a pass goes on after it
	defer cancel()
	if m.ID == s.Self {
		return s.Probe(ctx, p)
	}
	return invoke[Health](ctx, s.Peers, m, "Probe", p)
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

// release lets a successor delete the kept data before it has a copy. Every voter must have
// verified all of its files since the removal.
func (s *Service) release(ctx context.Context, r Request) (Response, error) {
	for _, p := range []Probe{{}, {Pass: ^r.Member}} { // the cheap round first; the removal's pass does not count
		if unfit := s.survey(ctx, s.votersWithout(0), p, false); len(unfit) > 0 {
			return waitf("%s", strings.Join(unfit, ", ")), nil
		}
		if err := s.Node.AwaitReadIndex(ctx); err != nil {
			return Response{}, err
		}
		if !s.hasHistory(r.Member, r.Token) {
			return waitf("the cluster has no proof that it has all of that data"), nil
		}
	}
	return Response{Verdict: Done}, nil
}
