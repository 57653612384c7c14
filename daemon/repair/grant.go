// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/raft"
)

const (
	// tokenTTL is the lifetime of the successor's join token, and the longest that a token may
	// have. After the removal it is the machine's only credential.
	tokenTTL = 30 * day

	// maxTokenAge is the age at which a token is replaced before the removal. An older one may
	// have expired, or name a root that was rotated since.
	maxTokenAge = 10 * time.Minute
)

// grant records the repair of a member whose request has passed all checks. It removes a member
// that has stored the recorded token, and invites any other with a new one.
//
// Only the removal records the proof. An invited member keeps running, so a proof in the invitation
// would lack what the member applies afterwards, and disk images from that time would preserve it.
func (s *Service) grant(ctx context.Context, r Request, m raft.Member, p proof) (Response, error) {
	rec := s.recordOf(r.Member)
	registered, _ := s.Machine.Member(m.ID) // without an entry in the registry, it counts as a voter
	rec.Member = m.ID
	rec.Name = s.MemberName(m.ID)
	rec.Cause = r.Cause
	rec.Uptime = s.Machine.Uptime()
	rec.Format = registered.Format
	if rec.permitsRemoval(r.Token, time.Now()) {
		rec.Proven = p.holds()
		return s.removeCorrupt(ctx, rec, m)
	}
	rec.Proven = false
	role := pki.RoleMember
	if registered.Learner {
		role = pki.RoleLearner
	}
	return s.inviteSuccessor(ctx, rec, pki.TokenRequest{
		Role:   role,
		TTL:    tokenTTL,
		Member: cluster.NewID(),
		By:     "repair",
	})
}

// permitsRemoval reports whether a member that has stored the token with the given ID can join
// again with it. Closing a record has revoked its token.
func (rec record) permitsRemoval(storedToken string, now time.Time) bool {
	hasRecordedToken := rec.Token != "" && rec.Token == storedToken
	fresh := now.Sub(rec.Time) <= maxTokenAge
	return hasRecordedToken && fresh && !rec.Closed
}

// inviteSuccessor creates a join token, and records it in place of an earlier one.
func (s *Service) inviteSuccessor(ctx context.Context, rec record, request pki.TokenRequest) (Response, error) {
	token, _, err := s.Authority.CreateToken(ctx, request)
	if err != nil {
		return waitf("the leader cannot create a join token: %v", err), nil
	}
	formerToken := rec.Token
	rec.Token = token.ID()
	rec.Successor = request.Member
	rec.Closed = false
	rec.Time = time.Now().UTC()
	if err := s.store(ctx, rec); err != nil {
		return Response{}, err
	}
	// The former token is revoked only now. Had the revocation come first and the store failed,
	// the record would name a revoked token. The member's next request with that token would
	// remove it, and its machine could not join again.
	if formerToken != "" && formerToken != rec.Token {
		_, _ = s.Authority.RevokeToken(ctx, formerToken) // it expires otherwise
	}
	// The audit event does not wait for the removal, because the next leader may finish that.
	s.Authority.Audit(ctx, audit.Event{
		Kind:    audit.Invite,
		Message: "repair of a corrupt member granted",
		By:      "repair",
		Name:    rec.Name,
		Subject: rec.Member,
		Detail:  rec.Cause,
	})
	return Response{Verdict: Invited, Token: token.Text()}, nil
}

// removeCorrupt stores the record, and then removes the member.
func (s *Service) removeCorrupt(ctx context.Context, rec record, m raft.Member) (Response, error) {
	if err := s.store(ctx, rec); err != nil {
		return Response{}, err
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
