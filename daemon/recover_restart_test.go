// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startWithoutQuorum returns a member that has lost its quorum and whose restarts the test
// must run, and a member of another cluster.
func startWithoutQuorum(t *testing.T) (one, other *testMember) {
	t.Helper()
	o := anyPortOptions(t, "one")
	one, two, other := startMember(t, o), startMember(t, anyPortOptions(t, "two")), startMember(t, anyPortOptions(t, "other"))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	must(t, one.put("k", 10), other.put("other", 10), two.shutdown())
	one.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Raft.Leader != 0 {
			return errors.New("it has a leader")
		}
		return nil
	})
	one.stop() // the test takes the steps of Run
	must(t, one.awaitRun())
	return one, other
}

// The join's restart would be dropped, and the next start would move later writes aside.
func TestJoin_IsRefusedBeforeTheRestartOfARecovery(t *testing.T) {
	one, other := startWithoutQuorum(t)
	_, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	must(t, err)
	invitation := other.invite(&admin.InviteRequest{})
	_, err = one.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address, Discard: true})
	if !errors.Is(err, process.ErrRestarting) || one.d.process.Dir.JoinPending() {
		t.Errorf("the join returns %v, want a refusal", err)
	}
}

// Run has taken the restart of a join, and the server drains a recovery that is in flight.
func TestRecover_DoesNotApplyToTheMemberThatJoinedMeanwhile(t *testing.T) {
	one, other := startWithoutQuorum(t)
	invitation := other.invite(&admin.InviteRequest{})
	joined, err := one.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address, Discard: true})
	must(t, err)
	next := <-one.d.process.Restarts
	_, _ = one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true}) // it may refuse
	must(t, one.d.restart(testContext(t), next))
	select {
	case next = <-one.d.process.Restarts:
		err = one.d.restart(testContext(t), next)
	default:
	}
	if cluster := one.d.process.Dir.ClusterID(); err != nil || cluster != joined.ClusterId {
		t.Errorf("it joined cluster %x, and is in %x: %v", joined.ClusterId, cluster, err)
	}
}

// The new cluster has another ID, so the member would not start with its certificate.
func TestRecover_RefusesALockedMember(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	must(t, one.member().certificates.authority.Lock(testContext(t), false), two.shutdown())
	force := func() error {
		return second(one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true}))
	}
	testprocess.Eventually(t, "the recovery is refused", func() error {
		if err := force(); err == nil || !strings.Contains(err.Error(), "cleatctl ca unlock") {
			return fmt.Errorf("got %v", err)
		}
		return nil
	})
	must(t, second(one.adminClient().UnlockCA(testContext(t), new(admin.UnlockCARequest))), force())
	testprocess.Eventually(t, "the member writes", func() error { return one.put("k", 10) })
}
