// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleRevoked   = "the certificates of a removed member are revoked"
	ruleForgotten = "members stop dialing a removed member"
)

// dialSilence is longer than a member backs off between two dials.
const dialSilence = 1500 * time.Millisecond

// retirement is the trouble of a removal that no other fault follows. An election or the
// next change of the members would repair what it leaves undone.
type retirement string

const (
	unfinished    retirement = "by a request that is interrupted"
	underAlarm    retirement = "around a CORRUPT alarm"
	acrossRestart retirement = "while the member restarts"
)

// playRetirement removes a member of a healthy cluster, checks what follows from that, and
// lets the machine rejoin.
func (c *cluster) playRetirement(d dice) {
	how, m := c.plan.fleet.retirement, c.resolve(follower, d)
	if how == "" {
		return
	}
	if how == acrossRestart { // only a member that has joined asks to be added
		m = pick(d, allBut(c.members()[1:], c.leadership().machine)...)
	}
	m.logf("RETIREMENT %s", how)
	m.condemn()
	m.beginJob(d, func(j *job) {
		if j.oneIn(2) {
			j.attemptUnsafeRemoval()
		}
		switch how {
		case underAlarm:
			j.retireUnderAlarm()
		case acrossRestart:
			j.retireAcrossRestart()
		case unfinished:
			j.retireWhileDown()
		}
	})
	c.awaitJobs()
	c.checkRecovery()
	c.checkMemberList()
	c.fleet.removals = nil
}

// bystander returns another member that does not lead.
func (j *job) bystander() *machine {
	return pick(j.dice, allBut(j.cluster.members(), j.machine, j.cluster.leadership().machine)...)
}

// attemptUnsafeRemoval cancels a removal at one of its first entries, while the quorum needs
// the member. The cluster must go on with it.
func (j *job) attemptUnsafeRemoval() {
	c := j.cluster
	absent := j.bystander()
	majority := allBut(c.members(), absent)
	heal := cut(linksBetween([]*machine{absent}, majority))
	t := trigger{event: proposes, count: pick(j.dice, 1, 1, 2), stall: j.duration(time.Millisecond, 10*time.Millisecond)}
	j.requestRemovalUntil(pick(j.dice, majority...), func(over <-chan struct{}) { c.await(t, over) })
	time.Sleep(c.plan.timeout / 2)
	c.checkMajority(majority)
	heal()
	c.checkRecovery()
}

// requestRemovalUntil sends one request to a machine, and cancels it when wait returns. The
// request's end closes over.
func (j *job) requestRemovalUntil(at *machine, wait func(over <-chan struct{})) (done bool) {
	_ = at.callSocket(10*j.cluster.plan.timeout, func(ctx context.Context, conn *grpc.ClientConn) error { // it returns no error
		over := make(chan struct{})
		go func() {
			defer close(over)
			_, err := pb.NewClusterClient(conn).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: j.fleet.condemned})
			at.logf("removal of %s: %v", j.machine, err)
			done = err == nil
		}()
		wait(over)
		return nil
	})
	return done
}

// retireAcrossRestart restarts the member when it has stored the new configuration, whose
// commit a slow disk delays. It then hangs as it notes its removal.
func (j *job) retireAcrossRestart() {
	c, over := j.cluster, make(chan struct{})
	slow, crash := host.DiskFault{Slow: j.duration(c.plan.timeout/8, c.plan.timeout/3)}, pick(j.dice, j.kill, j.PowerOff)
	heal := together(j.bystander().Disk.Inject(slow), j.Disk.Inject(host.DiskFault{Path: "removed", Hangs: true}))
	go func() {
		if c.awaitFrom(configures, over, j.machine) {
			down(j.machine, crash)()
		}
	}()
	done := j.requestRemovalUntil(pick(j.dice, c.intactBut(j.machine)...), func(ended <-chan struct{}) { <-ended })
	close(over)
	heal()
	if !done {
		j.remove()
	}
	j.awaitDismissal()
	j.rejoin(j.clusterID())
}

func (j *job) retireWhileDown() {
	restart := down(j.machine, j.kill)
	j.cluster.setJoin(allBut(j.cluster.members(), j.machine))
	release := j.holdCalls()
	j.abandonRemoval()
	time.Sleep(j.cluster.plan.timeout)
	j.remove()
	release()
	j.cluster.requireSoon(ruleRevoked, j.findValidCertificate)
	j.cluster.requireSoon(ruleForgotten, j.findDialer)
	j.cluster.setJoin(j.cluster.members())
	restart()
	j.awaitDismissal()
	j.rejoin(j.clusterID())
}

// holdCalls delays a bystander's calls to the member. A restart makes it call all members.
func (j *job) holdCalls() (release func()) {
	c, m, over := j.cluster, j.bystander(), make(chan struct{})
	heal := c.addMessageFault(&messageFault{
		machine: m, direction: requests, dice: j.dice, chances: map[consensus.Kind]float64{consensus.Call: 1},
		hit: func(_ *machine, e consensus.Exchange) (fate consensus.Fate) {
			if e.To == j.fleet.condemned {
				fate.Held = over
			}
			return fate
		},
	})
	down(m, m.kill)()
	c.checkMajority(c.intactBut(j.machine))
	return together(heal, func() { close(over) })
}

// setJoin makes some members list just each other.
func (c *cluster) setJoin(members []*machine) {
	for _, m := range members {
		m.settings["join"] = joinOf(members)
		m.reload()
	}
}

// abandonRemoval cancels a request as the configuration changes. The leader may crash, too.
func (j *job) abandonRemoval() {
	t, crashes := trigger{event: configures, count: 1, stall: j.duration(time.Millisecond, 10*time.Millisecond)}, j.oneIn(4)
	j.requestRemovalUntil(pick(j.dice, j.cluster.intactBut(j.machine)...), func(over <-chan struct{}) {
		if m := j.cluster.await(t, over); m != nil && crashes {
			time.Sleep(t.stall + time.Millisecond)
			down(m, m.kill)()
		}
	})
}

func (j *job) findValidCertificate() error {
	return j.callOther(func(ctx context.Context, conn *grpc.ClientConn) error {
		list, err := admin.NewAdminClient(conn).ListCertificates(ctx, &admin.ListCertificatesRequest{Member: j.fleet.condemned})
		for _, c := range list.GetCertificates() {
			if c.Revoked == nil {
				return fmt.Errorf("certificate %s of member %x is valid", c.Serial, c.Member)
			}
		}
		return err
	})
}

// findDialer ignores hraft, whose heartbeats go on for minutes (unreachableTimeout in
// raft/internal/transport).
func (j *job) findDialer() error {
	if dialers := host.DialersOf(j.Address, dialSilence, "github.com/hashicorp/raft."); len(dialers) > 0 {
		return fmt.Errorf("%s dials %s", dialers[0].Name, j.machine)
	}
	return nil
}

func (j *job) callOther(call func(context.Context, *grpc.ClientConn) error) error {
	return pick(j.dice, j.cluster.intactBut(j.machine)...).callSocket(time.Second, call)
}

// retireUnderAlarm raises the alarm before or after the removal, and disarms it before or
// after the rejoin. In each case the member may have had the last intact copy.
func (j *job) retireUnderAlarm() {
	raise, disarm := j.alarmStep(pb.AlarmRequest_ACTIVATE), j.alarmStep(pb.AlarmRequest_DEACTIVATE)
	together(shuffled(j.dice, []func(){raise, j.remove})...)()
	j.awaitDismissal()
	time.Sleep(j.cluster.plan.timeout)
	together(shuffled(j.dice, []func(){disarm, func() { j.rejoin(j.clusterID()) }})...)()
	if !j.holdsData(j.fleet.condemned) {
		j.cluster.failf(ruleKept, "%s has deleted the data of member %x despite a CORRUPT alarm", j.machine, j.fleet.condemned)
	}
}

func (j *job) alarmStep(action pb.AlarmRequest_AlarmAction) func() {
	send := func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewMaintenanceClient(conn).Alarm(ctx, &pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_CORRUPT})
		return err
	}
	return func() {
		j.until(fmt.Sprint("a member accepts ", action, " for the alarm"), func() error { return j.callOther(send) })
	}
}
