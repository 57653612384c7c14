// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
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
	unfinished retirement = "by a request that is interrupted"
	underAlarm retirement = "around a CORRUPT alarm"
)

// playRetirement removes a member of a healthy cluster, checks what follows from that, and
// lets the machine rejoin.
func (c *cluster) playRetirement(d dice) {
	how, m := c.plan.fleet.retirement, c.resolve(follower, d)
	if how == "" {
		return
	}
	m.logf("RETIREMENT %s", how)
	m.condemn()
	m.beginJob(d, func(j *job) {
		if how == underAlarm {
			j.retireUnderAlarm()
		} else {
			j.retireWhileDown()
		}
	})
	c.awaitJobs()
	c.checkRecovery()
	c.checkMemberList()
	c.fleet.removals = nil
}

func (j *job) retireWhileDown() {
	restart := down(j.machine, j.kill)
	j.cluster.setJoin(allBut(j.cluster.members(), j.machine))
	j.abandonRemoval()
	time.Sleep(j.cluster.plan.timeout)
	j.remove()
	j.cluster.requireSoon(ruleRevoked, j.findValidCertificate)
	j.cluster.requireSoon(ruleForgotten, j.findDialer)
	j.cluster.setJoin(j.cluster.members())
	restart()
	j.awaitDismissal()
	j.rejoin(j.clusterID())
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
	_ = j.callOther(func(ctx context.Context, conn *grpc.ClientConn) error { // it returns no error
		go func() {
			_, _ = pb.NewClusterClient(conn).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: j.fleet.condemned})
		}() // the operator repeats it
		if m := j.cluster.await(t, ctx.Done()); m != nil && crashes {
			time.Sleep(t.stall + time.Millisecond)
			down(m, m.kill)()
		}
		return nil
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
