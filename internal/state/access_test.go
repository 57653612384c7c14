// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
)

// newAccessMachine is newAuthMachine in a format.
func newAccessMachine(t *testing.T, format uint32) *Machine {
	t.Helper()
	m := newAuthMachine(t)
	mustApply(t, m, m.AppliedIndex()+1,
		MemberSetCommand(administrator, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format))
	return m
}

func applyNext(t *testing.T, m *Machine, command []byte) error {
	t.Helper()
	_, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, command)[0])
	return err
}

func TestAccess_RefusedCommandChangesNothing(t *testing.T) {
	deletion := auth.Delta{Enabled: true, DeletedUsers: []string{"alice"}}
	for name, tc := range map[string]struct {
		format uint32
		before []byte // applied after the rules were read
		user   string
		want   error
	}{
		"an older format": {format: AccessFormat - 1, want: ErrFormat},
		"no root role":    {format: Format, user: "alice", want: auth.ErrDenied},
		"a fence":         {format: Format, before: fenceCommand(RaiseFence, 7, 0), want: ErrFenced},
		"another change": {
			format: Format, before: AuthCommand(administrator, &pb.AuthRoleAddRequest{Name: "r"}), want: ErrConflict,
		},
	} {
		m, id := newAccessMachine(t, tc.format), administrator
		revision := m.Rules().Revision
		if tc.user != "" {
			id = Identity{Name: tc.user, Revision: revision}
		}
		if tc.before != nil {
			mustApply(t, m, m.AppliedIndex()+1, tc.before)
		}
		before := rulesText(t, m)
		if err := applyNext(t, m, AccessCommand(id, revision, true, deletion)); !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
		if after := rulesText(t, m); after != before {
			t.Errorf("%s: the rules\n%s have become\n%s", name, before, after)
		}
	}
}

func TestAccess_IsRefusedAtASecondSite(t *testing.T) {
	m := newMachine(t)
	mustApply(t, m, 1, MemberSetCommand(administrator, Member{ID: 1, Name: "one", Format: Format}),
		FormatCommand(Format), FollowCommand(7))
	if err := applyNext(t, m, AccessCommand(administrator, 1, false, auth.Delta{})); !errors.Is(err, ErrFollowing) {
		t.Errorf("got %v", err)
	}
}

// Enabling raises no revision. A change that was computed before it would turn authentication off.
func TestAccess_ConflictsWithEnablingAuthentication(t *testing.T) {
	m := newAccessMachine(t, Format)
	command(t, m, &pb.AuthDisableRequest{})
	stale := AccessCommand(administrator, m.Rules().Revision, false, auth.Delta{Users: []auth.User{{Name: "bob"}}})
	command(t, m, &pb.AuthEnableRequest{})
	if err := applyNext(t, m, stale); !errors.Is(err, ErrConflict) || !m.Rules().Enabled {
		t.Errorf("%v, enabled: %t", err, m.Rules().Enabled)
	}
}

func TestAccess_DropsOnlyTheTokensOfDeletedUsers(t *testing.T) {
	for name, tc := range map[string]struct {
		delta auth.Delta
		valid bool
	}{
		"deleted":  {auth.Delta{Enabled: true, DeletedUsers: []string{"alice"}}, false},
		"disabled": {auth.Delta{}, false},
		"replaced": {auth.Delta{Enabled: true, Users: []auth.User{{Name: "alice"}}}, true},
	} {
		m := newAccessMachine(t, Format)
		digest, index, err := logIn(t, m, "alice", m.Rules().Revision)
		change := AccessCommand(administrator, m.Rules().Revision, true, tc.delta)
		if err := errors.Join(err, applyNext(t, m, change)); err != nil {
			t.Fatal(err)
		}
		if _, valid := m.Tokens().User(digest, index); valid != tc.valid {
			t.Errorf("%s: the token is valid: %t", name, valid)
		}
	}
}
