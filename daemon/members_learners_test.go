// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/state"
)

func TestLearner_SeveralPermanent(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	one.awaitStatus(func(*admin.StatusResponse) error { return want(one.member().machine.Format(), state.Format) })
	invitation := one.invite(&admin.InviteRequest{Learner: true, Uses: 2})
	for _, name := range []string{"two", "three"} {
		m := startMember(t, advertisedOptions(t, name))
		m.join(invitation)
		if err := m.put(name, 1); err != nil {
			t.Fatal(err)
		}
	}
	if list := one.list(); len(list) != 3 || !list["two"].learner || !list["three"].learner {
		t.Errorf("members: %v", list)
	}
}

// limitedLearners returns options for a member that keeps its cluster at a format
// with one learner.
func limitedLearners(t *testing.T) Options {
	t.Helper()
	o := advertisedOptions(t, "one")
	o.newestFormat = state.LearnersFormat - 1
	return o
}

// The limit counts only permanent learners.
func TestLearner_OnlyOnePermanentInOlderFormats(t *testing.T) {
	one, two := startMember(t, limitedLearners(t)), startMember(t, advertisedOptions(t, "two"))
	invitation := one.invite(&admin.InviteRequest{Learner: true, Uses: 3})
	learner := hexid.Padded(two.join(invitation))

	three := startMember(t, advertisedOptions(t, "three"))
	_, err := three.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "allows only 1 learner") || !strings.Contains(err.Error(), learner) {
		t.Errorf("a second learner joins: %v", err)
	}
	if _, err := three.client.Put(testContext(t), "k", "v"); err != nil {
		t.Errorf("the refused member does not continue as before: %v", err)
	}
	if _, err := one.client.MemberAddAsLearner(testContext(t), []string{"https://127.0.0.1:1"}); !errors.Is(err, rpctypes.ErrTooManyLearners) {
		t.Errorf("a second learner is added: %v", err)
	}

	four := startMember(t, advertisedOptions(t, "four"))
	four.join(one.invite(&admin.InviteRequest{}))
	four.awaitVoter()
	if list := one.list(); len(list) != 3 || !list["two"].learner || list["four"].learner {
		t.Errorf("members: %v", list)
	}
}

// Both are admitted before either is added; the state accepts only one.
func TestLearner_OneOfTwoConcurrentJoinsInOlderFormats(t *testing.T) {
	one := startMember(t, limitedLearners(t))
	invitation := one.invite(&admin.InviteRequest{Learner: true, Uses: 2})
	both := []*testMember{startMember(t, advertisedOptions(t, "two")), startMember(t, advertisedOptions(t, "three"))}
	token, err := join.ParseToken(invitation.Token)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range both {
		if _, err := m.d.process.Joiner.RequestAdmission(testContext(t), token, invitation.Address, ""); err != nil {
			t.Fatal(err)
		}
	}
	anew := func(m *testMember) {
		m.d.process.Restarts <- process.Restart{Reason: "joining", Prepare: func() error { return m.d.process.Dir.Reopen(m.d.process.Config().RaftLog) }}
	}
	anew(both[0])
	one.awaitStatus(func(*admin.StatusResponse) error {
		if list := one.list(); list["two"] == nil {
			return fmt.Errorf("members: %v", list)
		}
		return nil
	})
	anew(both[1])
	if err := both[1].awaitExit(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "allows only 1 learner") {
		t.Errorf("the second ended with %v", err)
	}
	if list := one.list(); len(list) != 2 {
		t.Errorf("members: %v", list)
	}
}
