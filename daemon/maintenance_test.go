// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// tryTurn makes one attempt, and returns the ID of the request. The error is the obstacle.
func (m *testMember) tryTurn() (uint64, error) {
	id := cluster.NewID()
	r, err := m.member().admin.turns.TakeTurn(testContext(m.t), &admin.TakeTurnRequest{Id: id})
	if err == nil && r.Obstacle != "" {
		err = errors.New(r.Obstacle)
	}
	return id, err
}

func (m *testMember) takeTurn() (id uint64) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the turn", func() (err error) {
		id, err = m.tryTurn()
		return err
	})
	return id
}

// awaitObstacle fails the test if the member gets the turn before it reports the obstacle.
func (m *testMember) awaitObstacle(obstacle string) {
	m.t.Helper()
	testprocess.Eventually(m.t, obstacle, func() error {
		_, err := m.tryTurn()
		if err == nil {
			m.t.Fatalf("the member has got the turn although %s", obstacle)
		}
		if !strings.Contains(err.Error(), obstacle) {
			return err
		}
		return nil
	})
}

// awaitHolder waits until the member's copy of the ledger has a holder, or none if that is 0.
func (m *testMember) awaitHolder(holder uint64) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the holder", func() error { return want(membership.TurnHolder(m.member().storage.machine), holder) })
}

func (m *testMember) failCommand(id uint64) {
	m.t.Helper()
	must(m.t, second(m.member().admin.turns.FinishCommand(testContext(m.t), &admin.FinishCommandRequest{Id: id, Failed: true})))
}

func TestTurn_GoesToOneOfTheMembersThatAskAtOnce(t *testing.T) {
	members := startThree(t)
	for range 10 {
		var ids [3]uint64
		var holders []int
		testprocess.Eventually(t, "a turn", func() error {
			var obstacles [3]error
			var asking sync.WaitGroup
			for i, m := range members {
				asking.Go(func() { ids[i], obstacles[i] = m.tryTurn() })
			}
			asking.Wait()
			for i, err := range obstacles {
				if err == nil {
					holders = append(holders, i)
				}
			}
			if len(holders) == 0 {
				return errors.Join(obstacles[:]...)
			}
			return nil
		})
		if len(holders) != 1 {
			t.Fatalf("the members %v have the turn", holders)
		}
		members[holders[0]].failCommand(ids[holders[0]])
	}
}

func TestTurn_OutlastsItsLeaderUntilThatHasRestarted(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	one, two, three := c.members[0], c.members[1], c.members[2]
	three.takeLeadership()
	id, holder := three.takeTurn(), three.member().view.get().Self
	testprocess.Eventually(t, "another leader", func() error { return want(three.member().consensus.node.Status().Leader == holder, false) })
	r, err := three.member().admin.turns.FinishCommand(testContext(t), &admin.FinishCommandRequest{Id: id})
	if err != nil || r.Remains == "" {
		t.Fatalf("after a success: %v, %v", r, err)
	}
	one.awaitObstacle("three has the turn")

	three.takeLeadership() // it stops all the same
	c.stop(2)
	two.takeLeadership()
	one.awaitObstacle("three has the turn")
	one.awaitHolder(holder)
	if age := one.metric("cleat_maintenance_turn_seconds"); age <= 0 {
		t.Errorf("the turn is %v seconds old", age)
	}

	c.start(2)
	one.takeTurn()
}

func TestTurn_WaitsWhileTheQuorumNeedsTheMember(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	c.stop(2)
	c.members[0].awaitObstacle("three does not respond")
	c.members[0].awaitHolder(0)
	c.stop(1)
	c.members[0].awaitObstacle("no quorum")
	c.start(1)
	c.start(2)
	c.members[0].takeTurn()
}

func TestTurn_IsGivenUpIfAVoterStopsBeforeItIsStored(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	one := c.members[0]
	one.takeLeadership()
	turns := one.member().admin.turns
	status := turns.Status
	var stale atomic.Pointer[admin.StatusResponse]
	turns.Status = func(ctx context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
		if s := stale.Swap(nil); s != nil {
			return s, nil
		}
		return status(ctx, r)
	}
	testprocess.Eventually(t, "three ready voters", func() error {
		s, err := status(testContext(t), &admin.StatusRequest{Members: true})
		stale.Store(s)
		return errors.Join(err, want(len(s.Quorum().Ready), 3))
	})
	c.stop(2)
	one.awaitObstacle("three does not respond")
	one.awaitHolder(0)
}

func TestTurn_EndsByAReleaseOrARemoval(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	one, two, three := c.members[0], c.members[1], c.members[2]
	two.takeTurn()
	two.awaitObstacle("this member has the turn for another command")
	for _, m := range []*testMember{three, two} {
		request := &admin.ReleaseTurnRequest{Member: m.member().view.get().Self}
		r, err := admin.NewMaintenanceClient(one.grpcConn()).ReleaseTurn(testContext(t), request)
		must(t, err, want(r.GetReleased(), m == two))
	}

	three.takeTurn()
	holder := c.stop(2)
	one.awaitHolder(holder)
	one.removeOnceAllowed(holder)
	one.takeTurn() // two voters wait only for the turn
	two.awaitObstacle("one has the turn")
}

func TestTurn_WaitOutlastsTheRemovalOfAVoter(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	one, three := c.members[0], c.members[2]
	three.takeTurn()
	check, err := one.member().admin.turns.CheckTurn(testContext(t), new(admin.CheckTurnRequest))
	must(t, err, want(check.GetIntendedVoters(), 3))
	holder := c.stop(2)
	one.removeOnceAllowed(holder)
	testprocess.Eventually(t, "the obstacle", func() error {
		r, err := one.member().admin.turns.TakeTurn(testContext(t), &admin.TakeTurnRequest{Id: 1, IntendedVoters: check.IntendedVoters})
		if err != nil || r.Obstacle == "" {
			t.Fatalf("the member has got the turn, or failed: %v", err)
		}
		return want(strings.Contains(r.Obstacle, "only 2 of its 3 voters"), true)
	})
}

func TestTurn_MachineSaysWhetherItJoinsByItself(t *testing.T) {
	for joins, o := range map[bool]Options{true: equalOptions(t, "one", "two")[0], false: withoutCluster(testOptions(t, shortDir(t)))} {
		m, _ := startMachine(t, o)
		m.awaitAnyStatus(func(s *admin.StatusResponse) error {
			return errors.Join(want(s.Waiting != nil, true), want(s.JoinsByItself, joins))
		})
	}
}

func TestTurn_IsGivenDespiteANoSpaceAlarm(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: m.member().view.get().Self, Alarm: pb.AlarmType_NOSPACE}
	must(t, second(pb.NewMaintenanceClient(m.grpcConn()).Alarm(testContext(t), alarm)))
	if m.put("key", 1) == nil {
		t.Fatal("the alarm does not refuse writes")
	}
	m.failCommand(m.takeTurn())
	m.awaitHolder(0)
}

func TestRepair_WaitsForTheTurnOfAnotherVoter(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	id := c.members[0].takeTurn()
	old := c.stop(2)
	c.corrupt(2)
	standIn := c.start(2)
	standIn.awaitWaiting(fmt.Sprintf("%s has the turn for maintenance", c.options[0].Config.Name))
	standIn.awaitAnyStatus(func(s *admin.StatusResponse) error { return want(s.JoinsByItself, true) })
	c.wantMember(old)
	c.members[0].failCommand(id)
	c.awaitRepaired(2, old)
}
