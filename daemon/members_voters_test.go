// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// seatedCluster has the setting voters, a cluster token, and the key k.
type seatedCluster struct {
	t       *testing.T
	common  Options
	members map[string]*testMember
	options map[string]Options
}

// startSeated starts as many voters as there are names.
func startSeated(t *testing.T, names ...string) *seatedCluster {
	t.Helper()
	options := equalOptions(t, names...)
	for i := range options {
		options[i].Config.Voters, options[i].Config.ElectionTimeout = len(names), 250*time.Millisecond
	}
	c := &seatedCluster{t: t, common: options[0], members: map[string]*testMember{}, options: map[string]Options{}}
	for i, m := range startTogether(t, options) {
		c.members[names[i]], c.options[names[i]] = m, options[i]
		m.awaitVoter()
	}
	must(t, c.members[names[0]].put("k", 10))
	return c
}

// add starts another machine with the common settings.
func (c *seatedCluster) add(name string, changes ...func(*Options)) *testMember {
	c.t.Helper()
	o, common := advertisedOptions(c.t, name), c.common.Config
	o.Config.Join, o.Config.ClusterTokenFile = common.Join, common.ClusterTokenFile
	o.Config.Voters, o.Config.ElectionTimeout = common.Voters, common.ElectionTimeout
	for _, change := range changes {
		change(&o)
	}
	c.members[name], c.options[name] = startMember(c.t, o), o
	return c.members[name]
}

// stop stops a member, and returns its ID.
func (c *seatedCluster) stop(name string) uint64 {
	c.t.Helper()
	must(c.t, c.members[name].shutdown())
	return c.members[name].d.process.Dir.MemberID()
}

// roles describes the member list, as in "a b | c" for the voters a and b, and the learner c.
func (m *testMember) roles() (string, error) {
	response, err := m.client.MemberList(testContext(m.t))
	if err != nil {
		return "", err
	}
	names := map[bool][]string{}
	for _, listed := range response.Members {
		names[listed.IsLearner] = append(names[listed.IsLearner], listed.Name)
	}
	for list := range maps.Values(names) {
		slices.Sort(list)
	}
	return strings.Join(slices.Concat(names[false], []string{"|"}, names[true]), " "), nil
}

func (m *testMember) awaitRoles(roles string) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the members are "+roles, func() error {
		got, err := m.roles()
		if err != nil {
			return err
		}
		return want(got, roles)
	})
}

// awaitStandby waits until the machine has a new member that has caught up as a learner.
func (m *testMember) awaitStandby(old uint64) {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if s.MemberId == old || !s.Raft.Learner || s.Raft.Leader == 0 || s.Raft.Replaying {
			return fmt.Errorf("member %x has %v", s.MemberId, s.Raft)
		}
		return nil
	})
}

func (m *testMember) putInLedger(bucket, key, value string) {
	m.t.Helper()
	put := state.Op{Bucket: bucket, Key: []byte(key), Value: []byte(value)}
	must(m.t, second(cluster.Committed(m.member().consensus.node.Propose(testContext(m.t), state.LedgerCommand(time.Now(), []state.Op{put})))))
}

func TestVoters_SilentOneIsExchangedAndReturnsAsAStandby(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	c.add("d").awaitStandby(0)
	a.awaitRoles("a b c | d")
	old := c.stop("c")
	a.awaitRoles("a b d |")
	c.members["d"].has("k")

	returned := startMember(t, c.options["c"])
	returned.awaitStandby(old)
	a.awaitRoles("a b d | c")
	recoverAt(t, returned.awaitKept(1)[0].Path).has("k")
}

func TestVoters_OnlyAHealthyStandbyReplacesASilentOne(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	o := advertisedOptions(t, "permanent")
	o.Config.Voters, o.Config.ElectionTimeout = 3, c.common.Config.ElectionTimeout
	startMember(t, o).join(a.invite(&admin.InviteRequest{Learner: true}))
	c.add("full", func(o *Options) { o.Config.ReserveBytes = 1 << 60 })
	a.awaitRoles("a b c | full permanent")
	c.stop("c")
	c.add("d")
	a.awaitRoles("a b d | full permanent")
}

func TestVoters_ExchangedMemberWithoutAClusterTokenStops(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	c.add("d")
	c.stop("c")
	c.members["a"].awaitRoles("a b d |")
	o := c.options["c"]
	o.Config.ClusterTokenFile = ""
	startMember(t, o).wantRefusal("was removed", "silent for too long", "cluster token")

	startMember(t, c.options["c"]) // it has noted the exchange
	c.members["a"].awaitRoles("a b d | c")
}

func TestVoters_ExchangedMemberReturnsAlthoughItIsCorrupt(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	c.add("d")
	testprocess.Eventually(t, "the addresses are noted", func() error {
		noted, _ := c.members["c"].d.process.Dir.ReadPeers()
		return want(len(noted), 3)
	})
	old := c.stop("c")
	c.members["a"].awaitRoles("a b d |")
	(&repairCluster{t: t, options: []Options{c.options["c"]}}).corrupt(0)
	returned := startMember(t, c.options["c"])
	returned.awaitStandby(old)
	returned.awaitKept(1)
}

// The last voter can leave only if its successor is promoted first.
func TestVoters_SuccessorVotesBeforeAVoterLeaves(t *testing.T) {
	c := startSeated(t, "a")
	b := c.add("b")
	b.awaitStandby(0)
	b.remove(c.members["a"])
	b.awaitRoles("b |")
	b.has("k")
}

func TestVoters_RemovedMemberFollowsOnRemoval(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	c.add("d").awaitStandby(0)
	id := c.stop("c")
	a.putInLedger("members/exchanged", hexid.Padded(id), "1") // as after an exchange that has failed
	if !membership.WasExchanged(a.member().storage.machine, id) {
		t.Fatal("the mark has no effect")
	}
	a.removeID(id)
	a.awaitRoles("a b d |")
	startMember(t, c.options["c"]).wantRefusal("was removed")
}

func TestVoters_ExchangedMemberThatIsRemovedFollowsOnRemoval(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	c.add("d")
	id := c.stop("c")
	a.awaitRoles("a b d |")
	a.removeID(id)
	for _, name := range []string{"a", "b", "d"} {
		c.members[name].has("k") // it has applied the removal
	}
	startMember(t, c.options["c"]).wantRefusal("was removed")
}

func TestVoters_MemberThatDiesWithTheTurnIsExchanged(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	c.add("d").awaitStandby(0)
	c.members["c"].takeTurn()
	c.stop("c")
	delete(c.members, "c")
	for _, m := range c.members { // this shortens the rounds; raft keeps the timeout of its start
		next := *m.d.process.Config()
		next.ElectionTimeout = 5 * time.Millisecond
		m.d.process.Settings.Replace(next)()
	}
	a.awaitRoles("a b d |")
	a.takeTurn()
}

func TestVoters_TurnWaitsForTheSuccessorOfAVoterThatHasLeft(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	a.remove(c.members["c"])
	a.awaitObstacle("only 2 of its 3 voters")
	c.add("d")
	a.takeTurn()
	a.awaitRoles("a b d |")
}

func TestVoters_SuccessionIsFinishedOrWithdrawnByAnyLeader(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	c.add("d").awaitStandby(0)
	a.awaitRoles("a b c | d")
	ids := a.list()
	succession := fmt.Sprintf(`{"member":%d,"successor":%d}`, ids["c"].id, ids["d"].id)

	a.putInLedger("members/succession", "current", succession)
	testprocess.Eventually(t, "a succession without its promotion is withdrawn", func() error {
		left, _ := a.member().storage.machine.LedgerList(time.Time{}, "members/succession", nil)
		return want(len(left), 0)
	})
	testprocess.Eventually(t, "d is promoted", func() error { return second(a.client.MemberPromote(testContext(t), ids["d"].id)) })
	a.awaitRoles("a b c d |")

	c.members["c"].takeLeadership()
	a.putInLedger("members/succession", "current", succession)
	c.members["c"].wantRefusal("was removed")
	a.awaitRoles("a b d |")
}

func TestVoters_SurplusIsShedOnlyWhenItFallsSilent(t *testing.T) {
	c := startSeated(t, "a", "b", "c")
	a := c.members["a"]
	c.add("d").awaitStandby(0)
	a.awaitRoles("a b c | d")
	setVoters := func(n int) {
		for _, m := range c.members {
			next := *m.d.process.Config()
			next.Voters = n
			m.d.process.Settings.Replace(next)()
		}
	}
	setVoters(0)
	a.awaitRoles("a b c d |")
	setVoters(3)
	c.stop("b")
	a.awaitRoles("a c d |")
}

func TestVoters_RepairEndsWithItsSuccessorAsAStandby(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.Voters = 3 })
	one, o := c.members[0], advertisedOptions(t, "four")
	o.Config.Voters = 3
	old := c.stop(2)
	startMember(t, o).join(one.invite(&admin.InviteRequest{}))
	c.corrupt(2)
	successor := c.start(2)
	successor.awaitStatus(func(s *admin.StatusResponse) error {
		return want(s.MemberId != old && !s.Raft.Replaying, true)
	})
	successor.awaitKept(0)
	testprocess.Eventually(t, "three of four vote", func() error {
		roles, err := one.roles()
		if roles != "four one two | three" && roles != "one three two | four" {
			return fmt.Errorf("the members are %q: %v", roles, err)
		}
		return nil
	})
	one.takeLeadership()
	one.awaitStatus(func(s *admin.StatusResponse) error {
		return want(slices.ContainsFunc(s.Notices, (*admin.Notice).GetFault), false)
	})
}

func TestMemberRemoval_RefusedIfTheQuorumWouldNeedTheHolderOfTheTurn(t *testing.T) {
	members := startThree(t)
	one, holder, other := members[0], members[1], members[2]
	turn := holder.takeTurn()
	testprocess.Eventually(t, "the refusal", func() error {
		_, err := one.client.MemberRemove(testContext(t), other.d.process.Dir.MemberID())
		if err == nil {
			t.Fatal("the member is removed")
		}
		return want(errors.Is(err, rpctypes.ErrUnhealthy), true)
	})
	holder.failCommand(turn)
	one.awaitHolder(0)
	one.remove(other)
}

func TestMemberRemoval_InterruptedOneDoesNotBlockTurnsForEver(t *testing.T) {
	members := startThreeWith(t, func(o *Options) { o.Config.ElectionTimeout = 250 * time.Millisecond })
	one := members[0]
	must(t, markLeaving(testContext(t), one.member().consensus.node, members[2].d.process.Dir.MemberID()))
	one.awaitObstacle("three is being removed")
	one.takeTurn()
	one.awaitRoles("one three two |")
}
