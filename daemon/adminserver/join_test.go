// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startJoinServer serves a JoinServer and returns its address. checkAdmission
// returns the current value of admissible.
func startJoinServer(t *testing.T, a *pki.Authority, admissible *error) string {
	t.Helper()
	return serveJoin(t, a, func(context.Context, *admin.AdmitRequest, pki.TokenInfo) error { return *admissible }, Discovery{})
}

func serveJoin(t *testing.T, a *pki.Authority, check func(context.Context, *admin.AdmitRequest, pki.TokenInfo) error, d Discovery) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(a.PeerListenerTLS())))
	NewJoinServer(a, check, d, slog.New(slog.NewTextHandler(t.Output(), nil))).Register(server)
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(l) }()
	t.Cleanup(func() {
		server.Stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String()
}

func newJoinAttempt(t *testing.T, text string) *pki.JoinAttempt {
	t.Helper()
	token, err := pki.ParseToken(text)
	if err != nil {
		t.Fatal(err)
	}
	j, err := pki.Join(filepath.Join(t.TempDir(), "pki"), token)
	if err != nil {
		t.Fatal(err)
	}
	return j
}

// requestJoin connects and sends a join request, which change may modify.
func requestJoin(t *testing.T, address string, j *pki.JoinAttempt, change func(*pki.JoinRequest)) (pki.Admission, error) {
	t.Helper()
	conn, err := DialMember(t.Context(), address, j)
	if err != nil {
		return pki.Admission{}, err
	}
	r, err := j.Request("blue", nil)
	if err != nil {
		t.Fatal(err)
	}
	if change != nil {
		change(&r)
	}
	return RequestAdmission(t.Context(), conn, r, 1)
}

func TestJoinServer_AdmitsWithAToken(t *testing.T) {
	s := start(t)
	var objection error
	*s.address = startJoinServer(t, s.authority, &objection)
	invited, err := s.client.Invite(t.Context(), &admin.InviteRequest{Learner: true, TtlSeconds: 60, Member: 0x99})
	if err != nil {
		t.Fatal(err)
	}
	if invited.Address != *s.address || !invited.Info.Learner || invited.Info.UsesLeft != 1 || invited.Info.CreatedBy != "green" {
		t.Errorf("created a token: %v", invited)
	}
	j := newJoinAttempt(t, invited.Token)
	m, err := requestJoin(t, invited.Address, j, nil)
	if err != nil {
		t.Fatal(err)
	}
	if m.ClusterID != 7 || m.MemberID != 0x99 || m.Role != pki.RoleLearner {
		t.Errorf("admitted as %s %x of %x", m.Role, m.MemberID, m.ClusterID)
	}
	if err := j.Accept(m); err != nil {
		t.Fatal(err)
	}
	list, err := s.client.ListTokens(t.Context(), &admin.ListTokensRequest{})
	if err != nil || len(list.Tokens) != 1 || list.Tokens[0].UsesLeft != 0 || list.Tokens[0].Joined[0] != 0x99 || list.Tokens[0].Revoked != nil {
		t.Errorf("listed: %v, %v", list, err)
	}
}

func TestJoinServer_ReportsEveryRefusal(t *testing.T) {
	s := start(t)
	var objection error
	*s.address = startJoinServer(t, s.authority, &objection)
	invite := func(r *admin.InviteRequest) string {
		response, err := s.client.Invite(t.Context(), r)
		if err != nil {
			t.Fatal(err)
		}
		return response.Token
	}
	good, used, revoked := invite(&admin.InviteRequest{}), invite(&admin.InviteRequest{}), invite(&admin.InviteRequest{})
	if _, err := requestJoin(t, *s.address, newJoinAttempt(t, used), nil); err != nil {
		t.Fatal(err)
	}
	if response, err := s.client.RevokeToken(t.Context(), &admin.RevokeTokenRequest{Token: revoked}); err != nil || response.Token.Revoked == nil {
		t.Fatal(response, err)
	}
	objection = status.Error(codes.AlreadyExists, "the name is taken")
	for name, test := range map[string]struct {
		token  string
		change func(*pki.JoinRequest)
		want   codes.Code
		cause  reason.Reason
		text   string // of those without a reason
	}{
		"used up":       {used, nil, codes.PermissionDenied, reason.TokenUsedUp, ""},
		"revoked":       {revoked, nil, codes.PermissionDenied, reason.TokenRevoked, ""},
		"unknown":       {good[:51] + strings.Repeat("A", 43), nil, codes.NotFound, reason.TokenUnknown, ""},
		"a wrong clock": {good, func(r *pki.JoinRequest) { r.Time = r.Time.Add(time.Hour) }, codes.FailedPrecondition, reason.ClocksDiffer, ""},
		"no name":       {good, func(r *pki.JoinRequest) { r.Name = "" }, codes.InvalidArgument, reason.None, "host name"},
		"a name taken":  {good, nil, codes.AlreadyExists, reason.None, "the name is taken"},
	} {
		_, err := requestJoin(t, *s.address, newJoinAttempt(t, test.token), test.change)
		if status.Code(err) != test.want || !strings.Contains(err.Error(), test.text) {
			t.Errorf("%s: %v, want %v with %q", name, err, test.want, test.text)
		}
		if got := reason.Attached(err); got != test.cause {
			t.Errorf("%s: reason %q, want %q", name, got, test.cause)
		}
	}
	objection = nil
	if _, err := requestJoin(t, *s.address, newJoinAttempt(t, good), nil); err != nil {
		t.Errorf("the refused requests used up the token: %v", err)
	}
}

func TestDialMember_Errors(t *testing.T) {
	s, stranger := start(t), start(t)
	var objection error
	*s.address = startJoinServer(t, s.authority, &objection)
	elsewhere := startJoinServer(t, stranger.authority, &objection)
	invited, err := s.client.Invite(t.Context(), &admin.InviteRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := requestJoin(t, elsewhere, newJoinAttempt(t, invited.Token), nil); !errors.Is(err, pki.ErrTokenDigest) {
		t.Errorf("another cluster: %v, want ErrTokenDigest", err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := requestJoin(t, l.Addr().String(), newJoinAttempt(t, invited.Token), nil); err == nil || !strings.Contains(err.Error(), l.Addr().String()) {
		t.Errorf("no listener: %v, want the address", err)
	}
}

func TestTokens_InvalidRequests(t *testing.T) {
	s := start(t)
	if _, err := s.client.Invite(t.Context(), &admin.InviteRequest{}); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "--advertise") {
		t.Errorf("without an address: %v", err)
	}
	*s.address = testprocess.ClosedAddress(t)
	for name, r := range map[string]*admin.InviteRequest{
		"a negative TTL":                 {TtlSeconds: -1},
		"an overflowing TTL":             {TtlSeconds: 1 << 62},
		"negative uses":                  {Uses: -1},
		"one member ID for two machines": {Uses: 2, Member: 3},
	} {
		if _, err := s.client.Invite(t.Context(), r); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: %v, want InvalidArgument", name, err)
		}
	}
	if _, err := s.client.RevokeToken(t.Context(), &admin.RevokeTokenRequest{Token: "0123"}); status.Code(err) != codes.NotFound {
		t.Errorf("%v, want NotFound", err)
	}
	s.ledger.fail(errors.New("the disk is on fire"))
	if _, err := s.client.ListTokens(t.Context(), &admin.ListTokensRequest{}); status.Code(err) != codes.Internal {
		t.Errorf("%v, want Internal", err)
	}
}

// A machine that retries after the leader was lost becomes one member, not two.
func TestJoinServer_UnknownOutcomeIsRetryable(t *testing.T) {
	s := start(t)
	var objection error
	*s.address = startJoinServer(t, s.authority, &objection)
	invited, err := s.client.Invite(t.Context(), &admin.InviteRequest{})
	if err != nil {
		t.Fatal(err)
	}
	j := newJoinAttempt(t, invited.Token)
	s.ledger.fail(fmt.Errorf("propose: %w", raft.ErrUnknown))
	if _, err := requestJoin(t, invited.Address, j, nil); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
	s.ledger.fail(nil)
	first, err := requestJoin(t, invited.Address, j, nil)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := requestJoin(t, invited.Address, j, nil); err != nil || again.MemberID != first.MemberID {
		t.Errorf("member %x the first time, %x the second, %v", first.MemberID, again.MemberID, err)
	}
}

// The leader refuses the proposals of a member that it has removed before that member
// knows. The machine must ask again instead of giving up.
func TestJoinServer_RemovedMemberLetsTheMachineRetry(t *testing.T) {
	s := start(t)
	*s.address = startJoinServer(t, s.authority, new(error))
	invited, err := s.client.Invite(t.Context(), &admin.InviteRequest{TtlSeconds: 60})
	if err != nil {
		t.Fatal(err)
	}
	j := newJoinAttempt(t, invited.Token)
	s.ledger.fail(fmt.Errorf("%w: 8 is not a member of this cluster", raft.ErrWrongMember))
	if _, err := requestJoin(t, invited.Address, j, nil); status.Code(err) != codes.Unavailable {
		t.Errorf("at a removed member: %v; want Unavailable", err)
	}
	s.ledger.fail(nil)
	if _, err := requestJoin(t, invited.Address, j, nil); err != nil {
		t.Errorf("the next attempt: %v", err)
	}
}

func TestJoinServer_MemberWithoutTheNewClusterKeyLetsTheMachineRetry(t *testing.T) {
	s := start(t)
	*s.address = startJoinServer(t, s.authority, new(error))
	invited, err := s.client.Invite(t.Context(), &admin.InviteRequest{TtlSeconds: 60})
	if err != nil {
		t.Fatal(err)
	}
	s.ledger.fail(errors.Join(pki.ErrClusterKeyPending, pki.ErrClusterKey))
	if _, err := requestJoin(t, invited.Address, newJoinAttempt(t, invited.Token), nil); status.Code(err) != codes.Unavailable {
		t.Errorf("%v; want Unavailable", err)
	}
}
