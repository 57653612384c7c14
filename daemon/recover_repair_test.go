// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func (m *testMember) forceRecovery() error {
	return second(m.adminClient().Recover(testContext(m.t), &admin.RecoverRequest{ForceNewCluster: true}))
}

func TestRecover_RefusesWhileACorruptMemberHasANewerLog(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	cluster := c.members[0].d.process.Dir.ClusterID()
	c.members[0].mustPut("k", "v")
	c.stop(2)
	testprocess.Eventually(t, "a put", func() error { return c.members[0].put("newer", 1) })
	c.stop(1)
	must(t, c.members[0].shutdown())
	c.corrupt(1)
	c.start(1).awaitWaiting("no other member responds")
	_, refusal := c.members[1].adminClient().Invite(testContext(t), new(admin.InviteRequest))
	if got := reason.Attached(refusal); got != reason.MemberCorrupt {
		t.Errorf("%v has the reason %q", refusal, got)
	}
	lagging := c.start(2)
	lagging.awaitFinding(doctor.Fault, "which is corrupt but has the newest log")
	testprocess.Eventually(t, "a refusal", func() error {
		err := lagging.forceRecovery()
		if err == nil {
			t.Fatal("the member with the older log is recovered")
		}
		return want(status.Code(err) == codes.FailedPrecondition && strings.Contains(err.Error(), "cleatd salvage"), true)
	})

	must(t, c.members[1].shutdown(), lagging.forceRecovery())
	lagging.goesOn(cluster)
	c.start(1)
	lagging.awaitFinding(doctor.Warning, "is corrupt, and waits at "+c.options[1].Config.ListenPeer)
	if running := lagging.member().services.detector.Running(); running != 0 {
		t.Errorf("it counts %d other clusters", running)
	}
}

func TestRecover_RefusesAMemberThatHasNotCaughtUp(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	one.mustPut("k", "v")
	by := one.invite(&admin.InviteRequest{})
	must(t, second(Join(o, &admin.JoinRequest{Token: by.Token, Address: by.Address}, agree)), one.shutdown())

	two := startMember(t, o)
	if err := two.forceRecovery(); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), restore.IncompleteMember) {
		t.Errorf("while it runs: %v", err)
	}
	s, err := two.adminClient().Status(testContext(t), &admin.StatusRequest{Members: true})
	must(t, err, two.shutdown())
	advisesRecovery := func(f doctor.Finding) bool { return strings.Contains(f.String(), "cleatctl recover") }
	if found := doctor.Advise(s, time.Now()); !s.Raft.Incomplete || slices.ContainsFunc(found, advisesRecovery) {
		t.Errorf("its status has %v and %v", s.Raft, found)
	}
	if _, err := Recover(o, restore.RecoverOptions{}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), restore.IncompleteMember) {
		t.Errorf("while it is stopped: %v", err)
	}

	startMember(t, one.restartOptions())
	startMember(t, o).has("k") // the refusals have changed nothing
}

// The survivor has crashed before the first flush of its state.
func TestRecover_AcceptsAMemberWhoseLogHasItsAdmission(t *testing.T) {
	for name, recover := range map[string]func(*testing.T, Options) *testMember{
		"running": func(t *testing.T, o Options) *testMember {
			m := startMember(t, o)
			must(t, m.forceRecovery())
			return m
		},
		"stopped": func(t *testing.T, o Options) *testMember {
			must(t, second(Recover(o, restore.RecoverOptions{})))
			return startMember(t, o)
		},
	} {
		t.Run(name, func(t *testing.T) {
			one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
			cluster, two := one.d.process.Dir.ClusterID(), startMember(t, o)
			two.join(one.invite(&admin.InviteRequest{}))
			two.awaitVoter()
			two.mustPut("k", "v")
			must(t, two.shutdown(), one.shutdown(), os.RemoveAll(filepath.Join(o.Config.DataDir, "state")))
			recover(t, o).goesOn(cluster)
		})
	}
}
