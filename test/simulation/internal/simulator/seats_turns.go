// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// rebootsFault makes all machines ask for a reboot at once. A simulated process cannot run a
// command, so the operator makes the calls of cleatctl maintain.
var rebootsFault = &kind{"reboots in turn", 0, rebootAll}

const (
	ruleOneTurn = "at most one member has the turn"
	ruleSpared  = "a member gets the turn only if the cluster can spare it"
)

const (
	stateTurn     = "a member reboots in its turn"
	stateLongTurn = "a voter keeps its seat through a reboot of more than 30 election timeouts"
)

// grantedTurn is a member's permission to stop.
type grantedTurn struct {
	machine *machine
	member  uint64
	process *host.Process // that has given it
}

// lasts reports whether the machine has not started again.
func (t *grantedTurn) lasts() bool { return t.machine.process == t.process }

func rebootAll(i *injection) func() {
	for _, m := range i.cluster.members() {
		if m.fleet.job == nil {
			m.beginJob(newDice(i.Uint64(), 1), (*job).reboot)
		}
	}
	return nothing
}

// reboot waits for the turn, and then stays down for up to more than a silence.
func (j *job) reboot() {
	c, release := j.cluster, nothing
	var turn *grantedTurn
	j.until("it has the turn", func() (err error) {
		turn, err = j.takeTurn()
		if err == nil {
			release = j.hold()
		}
		return err
	})
	time.Sleep(j.duration(time.Millisecond, 2*c.plan.timeout)) // systemctl reboot returns first
	j.terminate()
	<-turn.process.Done()
	long := j.oneIn(3)
	if long {
		time.Sleep((silentAfter + 8) * c.plan.timeout)
	}
	time.Sleep(j.duration(c.plan.timeout/10, 4*c.plan.timeout))
	release()
	j.until("its turn has ended", j.checkTurnEnded)
	c.reach(stateTurn)
	if r := j.running(); long && r != nil && r.id == turn.member && slices.Contains(r.voters(), r.id) {
		c.reach(stateLongTurn)
	}
}

// takeTurn makes one attempt, and checks the rules if it succeeds.
func (j *job) takeTurn() (*grantedTurn, error) {
	r := j.running()
	if r == nil || !j.ready {
		return nil, errors.New("it does not serve")
	}
	id, before, absent := j.Uint64()|1, r.node.Members(), j.cluster.absentMembers()
	var response *admin.TakeTurnResponse
	err := j.callSocket(45*time.Second, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		response, err = admin.NewMaintenanceClient(conn).TakeTurn(ctx, &admin.TakeTurnRequest{Id: id})
		return err
	})
	if err == nil && j.running() != r {
		err = errors.New("it has stopped")
	}
	if err != nil {
		j.reportFailure(id)
		return nil, err
	}
	if response.Obstacle != "" {
		return nil, errors.New(response.Obstacle)
	}
	j.logf("it has the turn")
	turn := &grantedTurn{j.machine, r.id, r.process}
	j.cluster.checkTurn(turn, before, absent)
	j.cluster.seats.turns = append(j.cluster.seats.turns, turn)
	return turn, nil
}

// reportFailure tells the member that a command will not start, in case it has taken the turn.
func (j *job) reportFailure(id uint64) {
	j.until("the member has the report", func() error {
		return j.callSocket(45*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
			_, err := admin.NewMaintenanceClient(conn).FinishCommand(ctx, &admin.FinishCommandRequest{Id: id, Failed: true})
			return err
		})
	})
}

func (j *job) checkTurnEnded() error {
	return j.callSocket(5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
		s, err := admin.NewAdminClient(conn).Status(ctx, new(admin.StatusRequest))
		if err == nil && (s.GetTurn().GetMember() == s.MemberId || s.GetRaft().GetLeader() == 0 || s.GetRaft().GetReplaying()) {
			return fmt.Errorf("it has %v and %v", s.GetTurn(), s.GetRaft())
		}
		return err
	})
}

// absentMembers returns the last process of each machine on which none runs.
func (c *cluster) absentMembers() map[*machine]*host.Process {
	absent := map[*machine]*host.Process{}
	for _, m := range c.members() {
		if !m.process.Running() {
			absent[m] = m.process
		}
	}
	return absent
}

// checkTurn checks a turn that was just granted. before and absent are from the time of its request.
// The configuration may have changed during the request, so either one may justify the turn.
func (c *cluster) checkTurn(t *grantedTurn, before []raft.Member, absent map[*machine]*host.Process) {
	for _, other := range c.seats.turns {
		if other.lasts() && !c.seats.requested[other.member] { // a removal ends a turn
			c.failf(ruleOneTurn, "%s gets it while %s has it", t.machine, other.machine)
		}
	}
	runs := func(id uint64) bool {
		m := c.machineOf(id)
		return m != nil && absent[m] != m.process
	}
	canSpare := func(members []raft.Member) bool {
		voters, staying, standbys := 0, 0, 0
		for _, m := range members {
			switch {
			case m.Learner && m.ID == t.member:
				return true
			case m.Learner && runs(m.ID) && !c.seats.permanent[c.machineOf(m.ID)]:
				standbys++
			case !m.Learner && m.ID != t.member && runs(m.ID):
				staying++
				voters++
			case !m.Learner:
				voters++
			}
		}
		return staying > voters/2 || voters+standbys < 3 // waiting would not help so small a cluster
	}
	if now := t.machine.member.node.Members(); !canSpare(before) && !canSpare(now) {
		c.failf(ruleSpared, "%s gets it with the configuration %v, although %d machines are down", t.machine, now, len(absent))
	}
}
