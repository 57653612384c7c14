// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// Every fault that cleatctl status reports raises an alert, and a healthy cluster raises none.
func TestAlerts_FireForEveryFault(t *testing.T) {
	if _, err := os.Stat(promtool); err != nil {
		t.Skipf("%v: run make setup, on Debian", err) // make ci installs promtool, and lists what was skipped
	}
	cases := map[string]func(*testing.T, *monitoring){
		"members":         alertOnLostMembers,
		"planned changes": alertOnPlannedChanges,
		"certificates":    alertOnCertificates,
		"alarms":          alertOnAlarms,
		"disks":           alertOnDisks,
		"lag":             alertOnLag,
		"corruption":      alertOnCorruption,
		"repair":          alertOnUnfinishedRepair,
		"salvage":         alertOnSalvage,
		"recovery":        alertOnRecovery,
		"wiped machine":   alertOnWipedMachine,
		"outside CA":      alertOnOutsideCA,
		"second site":     alertOnSecondSite,
		"fence":           alertOnFence,
		"agent":           alertOnAgent,
		"agent's quorum":  alertOnAgentWithoutQuorum,
		"second clusters": alertOnSecondCluster,
	}
	seen, ran := map[string]bool{}, 0
	for name, run := range cases {
		t.Run(name, func(t *testing.T) {
			ran++
			run(t, &monitoring{t: t, seen: seen})
		})
	}
	// A fault needs a case, unless another one with the same check and alerts has one. The metric
	// cleat_faults counts all that name CleatMemberFault, so these need none.
	for _, p := range health.Table() {
		isCaused := slices.ContainsFunc(health.Table(), func(other *health.Problem) bool {
			return seen[other.Code] && other.Check == p.Check && slices.Equal(other.Alerts, p.Alerts)
		})
		if ran == len(cases) && p.Fault && !isCaused && !slices.Contains(p.Alerts, "CleatMemberFault") {
			t.Errorf("no case causes the fault %s", p.Code)
		}
	}
}

func withMetricsListener(t *testing.T) func(*Options) {
	return func(o *Options) { o.Config.ListenMetrics = testprocess.FreeAddress(t) }
}

func monitoredOptions(t *testing.T, name string) Options {
	o := advertisedOptions(t, name)
	withMetricsListener(t)(&o)
	return o
}

func alertOnLostMembers(t *testing.T, p *monitoring) {
	voters := startThree(t)
	one, two := startMember(t, advertisedOptions(t, "four")), startMember(t, advertisedOptions(t, "five"))
	invitation := voters[0].invite(&admin.InviteRequest{Learner: true, Uses: 2})
	one.join(invitation)
	two.join(invitation)
	p.client, p.targets = voters[0].issue(), append(slices.Clone(voters), one, two)
	p.expect("")

	must(t, voters[2].shutdown())
	p.expect("is unreachable", "CleatMemberDown", "CleatQuorumAtRisk")
	p.targets = []*testMember{voters[0], voters[1], one, two}
	p.expect("is unreachable", "CleatMemberNotScraped", "CleatQuorumAtRisk")
	p.targets = append(p.targets, one) // a second target for one member hides the missing one
	p.expect("is unreachable", "CleatMemberUnreachable", "CleatQuorumAtRisk")

	p.targets[4] = startMember(t, voters[2].restartOptions())
	must(t, one.shutdown(), two.shutdown())
	p.expect("is unreachable", "CleatMemberDown")

	must(t, voters[0].shutdown())
	_ = voters[1].shutdown() // it may find no successor
	p.expect("has no leader", "CleatMemberDown", "CleatQuorumAtRisk", "CleatNoLeader")

	p.targets = nil
	p.expect("", "CleatNotScraped")
}

// Until the list of targets follows a planned change, there is only a warning.
func alertOnPlannedChanges(t *testing.T, p *monitoring) {
	members := startThreeWith(t, withMetricsListener(t))
	p.targets = members[:1]
	p.expect("", "CleatMemberNotScraped")

	members[0].removeID(members[2].d.process.Dir.MemberID())
	_ = members[2].awaitExit() // the error names the removal
	p.targets = members
	p.expect("", "CleatMemberDown")
	p.targets = members[:2]
	p.expect("")
}

func alertOnCertificates(t *testing.T, p *monitoring) {
	const year = 365 * 24 * time.Hour
	o := monitoredOptions(t, "one")
	o.Config.CertTTL = 48 * time.Hour
	p.targets = []*testMember{startMember(t, o)}
	p.expect("")
	p.ahead = 37 * time.Hour
	p.expect("")
	p.ahead = 39 * time.Hour
	p.expect("was not renewed in time", "CleatCertificateExpires")
	p.ahead = 100 * year
	p.expect("certificate expired on", "CleatCertificateExpires")
	p.ahead = -100 * year
	p.expect("certificate is valid only from", "CleatCertificateNotYetValid")
}

func alertOnAlarms(t *testing.T, p *monitoring) {
	m := startMember(t, monitoredOptions(t, "one"))
	p.targets = []*testMember{m}
	raise := func(alarm pb.AlarmType) {
		request := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: m.d.process.Dir.MemberID(), Alarm: alarm}
		must(t, second(pb.NewMaintenanceClient(m.grpcConn()).Alarm(testContext(t), request)))
	}
	raise(pb.AlarmType_NOSPACE)
	p.expect("NOSPACE alarm", "CleatNoSpace")
	raise(pb.AlarmType_CORRUPT)
	p.expect("CORRUPT alarm", "CleatNoSpace", "CleatCorrupt")
}

func alertOnDisks(t *testing.T, p *monitoring) {
	members, disks := startOnFakeDisks(t, "wal", 1<<40, 1<<40, 1<<40)
	p.client, p.targets = members[0].issue(), members
	stalled := members[2]
	stalled.d.process.Reserve.Set(0)
	disks[2].size.Store(0)
	testprocess.Eventually(t, "the member stalls", func() error {
		if s := stalled.member().services.guard.Status(); !s.GetStalled() {
			return errors.Join(members[0].put("large", 2*fakeValue), fmt.Errorf("its status is %v", s))
		}
		return nil
	})
	p.expect("has no disk space for the data", "CleatMemberFault")
	disks[1].size.Store(fakeReserve)
	p.expect("all members refuse writes", "CleatNoSpace", "CleatDiskLow")
}

func alertOnLag(t *testing.T, p *monitoring) {
	var lossy atomic.Bool
	o := monitoredOptions(t, "one")
	o.Config.ElectionTimeout = 100 * time.Millisecond // the leader measures the gain over many of them
	o.faults.raft = func(c *raft.Config) { c.Network = lossyNetwork{c.Network, &lossy} }
	leader, learner := startMember(t, o), startMember(t, monitoredOptions(t, "two"))
	learner.join(leader.invite(&admin.InviteRequest{Learner: true}))
	leader.mustPut("before", "v")
	learner.has("before")
	lossy.Store(true)
	learner = learner.restart()
	leader.mustPut("k", "v")
	p.targets = []*testMember{leader, learner}
	p.expect("does not gain on the leader", "CleatNoLeader")
	testprocess.Eventually(t, "the learner exports the fault", func() error {
		text, err := p.scrape(learner)
		return errors.Join(err, want(strings.Contains(text, `cleat_faults{check="lag"} 1`), true))
	})
}

func alertOnCorruption(t *testing.T, p *monitoring) {
	c := startRepairCluster(t, func(*Options) {})
	p.client, p.targets = c.members[0].issue(), c.members
	c.stop(2)
	c.stop(1)
	c.corrupt(2)
	c.withDir(1, func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Cause: "a flipped bit"}) })
	c.start(1)
	c.start(2).awaitWaiting("no healthy majority")
	p.expect("it has a corrupt file", "CleatMemberCorrupt", "CleatQuorumAtRisk")
	p.targets = c.members[2:]
	p.expect("waiting for its repair", "CleatMemberCorrupt")
}

func alertOnUnfinishedRepair(t *testing.T, p *monitoring) {
	c := startRepairCluster(t, withMetricsListener(t))
	c.interrupt()
	p.targets = c.members[:2]
	p.expect("was removed for its repair", "CleatRepairUnfinished", "CleatMemberRepaired")
}

func alertOnSalvage(t *testing.T, p *monitoring) {
	o := monitoredOptions(t, "one")
	must(t, startMember(t, o).shutdown())
	write(t, filepath.Join(o.Config.DataDir, "state", kv.SalvageFile), "")
	p.targets = []*testMember{startMember(t, o)}
	p.expect("it is being salvaged", "CleatNoLeader")
}

func alertOnRecovery(t *testing.T, p *monitoring) {
	options := recoverFirst(t, startThreeWith(t, withMetricsListener(t)))
	p.targets = startTogether(t, options[1:])
	p.targets = append(p.targets, startMember(t, options[0]))
	p.expect("accepts no more writes", "CleatNoLeader")
}

func alertOnWipedMachine(t *testing.T, p *monitoring) {
	p.targets = startThreeWith(t, withMetricsListener(t))
	p.targets[0].mustPut("k", "v")
	o := withoutCluster(p.targets[2].restartOptions())
	must(t, p.targets[2].shutdown(), os.RemoveAll(o.Config.DataDir))
	p.targets[2] = startMember(t, o)
	p.expect("has no cluster", "CleatMemberFault", "CleatMemberUnreachable", "CleatQuorumAtRisk")
}

func alertOnSecondCluster(t *testing.T, p *monitoring) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options, 0, 1)
	for i := range options {
		withMetricsListener(t)(&options[i])
	}
	p.targets = startTogether(t, options)
	p.expect("a second cluster", "CleatSecondCluster")
}

func alertOnOutsideCA(t *testing.T, p *monitoring) {
	o := monitoredOptions(t, "one")
	o.Config.TrustedCAFiles = []string{filepath.Join(t.TempDir(), "missing.crt")}
	p.targets = []*testMember{startMember(t, o)}
	p.expect("missing.crt", "CleatOutsideCertificates")
}

func alertOnSecondSite(t *testing.T, p *monitoring) {
	const source = 7
	m := startMember(t, monitoredOptions(t, "one"))
	p.targets = []*testMember{m}
	for _, command := range [][]byte{state.FollowCommand(source), state.CaughtUpCommand(source, time.Now().Add(-31*time.Second))} {
		must(t, second(m.member().consensus.node.Propose(testContext(t), command)))
	}
	p.expect("may lack the changes", "CleatFollowLag")
}

func alertOnFence(t *testing.T, p *monitoring) {
	const successor = 7
	m := startMember(t, monitoredOptions(t, "one"))
	p.targets = []*testMember{m}
	change := func(action state.FenceAction) {
		command := state.FenceCommand(state.Identity{Root: true}, action, successor, m.member().storage.machine.Fence().Index)
		must(t, second(m.member().consensus.node.Propose(testContext(t), command)))
	}
	change(state.RaiseFence)
	p.expect("has begun to take over", "CleatFenced")
	change(state.CloseFence)
	p.expect("has handed over", "CleatFenced")
}

func alertOnAgent(t *testing.T, p *monitoring) {
	o := monitoredOptions(t, "one")
	m, agent := startMember(t, o), startMember(t, monitoredOptions(t, "app"))
	agent.becomeAgent(m, "app")
	p.targets = []*testMember{m, agent}
	p.expect("")

	must(t, m.shutdown())
	p.expect("is not connected", "CleatAgentFault", "CleatMemberDown", "CleatQuorumAtRisk")

	p.targets[0] = startMember(t, o)
	s, err := agent.adminClient().Status(testContext(t), new(admin.StatusRequest))
	must(t, err)
	p.targets[0].revoke(s.Agent.Users[0].Certificate.Serial)
	p.expect("certificate for user", "CleatAgentFault")

	agent.logOutAgent()
	p.expect("is logged out", "CleatAgentFault")
}

func alertOnAgentWithoutQuorum(t *testing.T, p *monitoring) {
	voters, agent := startThreeWith(t, withMetricsListener(t)), startMember(t, monitoredOptions(t, "app"))
	agent.becomeAgent(voters[0], "app")
	p.targets = append(slices.Clone(voters), agent)
	must(t, voters[2].shutdown())
	_ = voters[1].shutdown() // it may find no successor
	p.expect("the agent reaches has a quorum",
		"CleatAgentFault", "CleatMemberDown", "CleatQuorumAtRisk", "CleatNoLeader")
}

func TestAlerts_ReportNoMemberAsReachableBeforeAskingIt(t *testing.T) {
	members := startThree(t)
	must(t, members[2].shutdown())
	if reachable := members[0].metric("cleat_member_reachable"); reachable != 0 {
		t.Errorf("%v members are reachable before the first scrape", reachable)
	}
}
