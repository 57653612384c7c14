// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// awaitKnown waits until others know how much this incarnation has applied by now.
func (m *testMember) awaitKnown(to ...*testMember) {
	m.t.Helper()
	own := m.member().consensus.incarnations.Describe(m.member().consensus.node.Status())
	m.awaitStatus(func(*admin.StatusResponse) error {
		for _, other := range to {
			known := other.member().consensus.incarnations.Of(m.d.process.Dir.MemberID())
			if !slices.ContainsFunc(known, func(k *admin.Incarnation) bool { return k.Id == own.Id && k.Applied >= own.Applied }) {
				return fmt.Errorf("%s knows %v", other.d.process.Config().Name, known)
			}
		}
		return nil
	})
}

// awaitRefused waits until a member's status names another one that was refused.
func (m *testMember) awaitRefused(member uint64, reason string) {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		for _, r := range s.Refused {
			if r.Member == member && r.Reason == reason {
				return nil
			}
		}
		return fmt.Errorf("refused are %v", s.Refused)
	})
}

// expectRefusal waits until a member ends because it may not run, and starts it
// again, which fails at once.
func expectRefusal(t *testing.T, o Options, want string) {
	t.Helper()
	d, err := Open(t.Context(), o)
	if err == nil {
		err = errors.Join(d.Run(t.Context()), d.Close())
	}
	for range 2 {
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), o.Config.DataDir) {
			t.Fatalf("it ended with %v, want %q", err, want)
		}
		_, err = Open(t.Context(), o)
	}
}

func TestIdentify_CopiedMemberEnds(t *testing.T) {
	members := startThree(t)
	original, others := members[2], members[:2]
	id, again := original.d.process.Dir.MemberID(), original.restartOptions()
	if err := original.shutdown(); err != nil {
		t.Fatal(err)
	}
	twin := advertisedOptions(t, "three")
	copyData(t, again.Config.DataDir, twin.Config.DataDir)
	original = startMember(t, again)
	original.awaitKnown(others...)
	expectRefusal(t, twin, "already runs, at "+original.d.process.Listeners.PeerAddress())
	for _, m := range others {
		m.awaitRefused(id, fence.Duplicate)
		if n := m.metric("cleat_refused_starts"); n != 1 {
			t.Errorf("%v starts were refused", n)
		}
	}
	for _, m := range members[:2] {
		m.mustPut("k", "v")
	}
	if got, err := original.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Errorf("at the original: %v, %v", got, err)
	}
}

func TestIdentify_RestoredMemberEnds(t *testing.T) {
	one, two, three := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two")), startMember(t, advertisedOptions(t, "three"))
	id, again, saved := one.d.process.Dir.MemberID(), one.restartOptions(), shortDir(t)
	restart := func() {
		t.Helper()
		if err := one.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
	restart()
	copyData(t, again.Config.DataDir, saved+"/alone")
	one = startMember(t, again)
	invitation := one.invite(&admin.InviteRequest{Uses: 2})
	for _, m := range []*testMember{two, three} {
		m.join(invitation)
		m.awaitVoter()
	}
	restart()
	copyData(t, again.Config.DataDir, saved+"/joined")
	one = startMember(t, again)
	one.mustPut("k", "v")
	one.awaitKnown(two, three)
	restart()

	// In the older copy it is alone and needs nobody's vote.
	for _, name := range []string{"alone", "joined"} {
		old := again
		old.Config.DataDir = saved + "/" + name
		expectRefusal(t, old, "lacks entries that member "+hexid.Padded(id)+" has confirmed")
	}
	two.awaitRefused(id, fence.Outdated)
	three.awaitRefused(id, fence.Outdated)
	one = startMember(t, again)
	if got, err := one.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Errorf("with its newest data: %v, %v", got, err)
	}
}

// Member three is down while four replaces two. It then reaches no majority of its own configuration,
// but four needs its vote.
func TestIdentify_MemberThatMissedAReplacementVotes(t *testing.T) {
	members := startThree(t)
	one, two, three := members[0], members[1], members[2]
	again := three.restartOptions()
	if err := three.shutdown(); err != nil {
		t.Fatal(err)
	}
	four := startMember(t, advertisedOptions(t, "four"))
	four.join(one.invite(new(admin.InviteRequest)))
	four.awaitVoter()
	one.removeOnceAllowed(two.d.process.Dir.MemberID())
	four.mustPut("k", "before")
	if err := one.shutdown(); err != nil {
		t.Fatal(err)
	}
	_ = two.shutdown() // it has exited because of its removal, or is about to
	// While it leads, four would bring three up to date without an election.
	testprocess.Eventually(t, "the loss of the leader", func() error {
		return want(four.member().consensus.node.Status().Leader, 0)
	})

	startMember(t, again)
	testprocess.Eventually(t, "a write", func() error { return second(four.client.Put(testContext(t), "k", "after")) })
}
