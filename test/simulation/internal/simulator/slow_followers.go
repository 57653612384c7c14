// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

const (
	ruleSlowFollowers  = "a leader stays while only the disks of its followers are slow"
	ruleAbsentFollower = "a follower leaves and returns without disturbing the leader"
	ruleSlowUplink     = "a follower catches up over the leader's slow uplink without an election"
)

// checkAbsentFollower takes away a member that the leader can spare. Once it is back, it
// must serve under the same leader. All must have been well for a while.
func (c *cluster) checkAbsentFollower(d dice) {
	before, timeout := c.leadership(), c.plan.timeout
	spare := slices.DeleteFunc(c.members(), func(m *machine) bool { return m == before.machine || m.role == voter && c.plan.voters < 3 })
	if before.machine == nil || len(spare) == 0 {
		return
	}
	m, k := pick(d, spare...), basicKind(pick(d, "isolation", "isolation", "isolation", "isolation", "pause", "kill"))
	m.logf("DRILL %s", k.name)
	heal := k.inject(&injection{dice: d, cluster: c, machine: m})
	time.Sleep(d.duration(2*timeout, 12*timeout))
	heal()
	c.checkMajority(c.members())
	if now := c.leadership(); now != before {
		c.failf(ruleAbsentFollower, "%v led in term %d, and after the return of %s %v leads in term %d", before.machine, before.term, m, now.machine, now.term)
	}
}

// checkSlowUplink lets a follower catch up, from the log or a checkpoint, through the queue in
// which the leader's heartbeats wait. All must have been well for a while.
func (c *cluster) checkSlowUplink(d dice) {
	const backlog = 2 << 20
	leads := c.leadership().machine
	if leads == nil {
		return
	}
	m := pick(d, allBut(c.members(), leads)...)
	m.logf("DRILL slow uplink of %s", leads)
	restart := down(m, m.kill)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c.workload.Fill(ctx, d.Uint64(), workload.Bulk{Bytes: backlog, Key: 16, Value: 4 << 10, Batch: c.plan.episodes[0].outage.batch, Rate: fillRate})
	c.backlog += backlog
	time.Sleep(c.plan.timeout) // the other followers get the last write

	before, more := c.leadership(), 2*slowestUplink*time.Duration(c.backlog)
	defer c.slowUplink(leads, d)()
	restart()
	c.catchUp += more
	c.checkRecovery()
	c.catchUp -= more
	if now := c.leadership(); now != before {
		c.failf(ruleSlowUplink, "%v led in term %d, and after the return of %s %v leads in term %d", before.machine, before.term, m, now.machine, now.term)
	}
}

// checkSlowFollowers requires that a healthy leader stays, whatever the disks of the others
// do: they respond to heartbeats without them. All must have been well for a while.
func (c *cluster) checkSlowFollowers(d dice) {
	before, timeout := c.leadership(), c.plan.timeout
	others := slices.DeleteFunc(c.members(), func(m *machine) bool { return m == before.machine })
	if before.machine == nil || len(others) == 0 {
		return
	}
	c.logf("the disks of %v are slow", others)
	heal := each(others, func(m *machine) func() {
		f := host.DiskFault{Slow: d.duration(timeout/4, 2*timeout), Hangs: d.oneIn(4)}
		return together(m.Disk.Inject(f), m.excuse(isLate))
	})
	ctx, cancel := context.WithTimeout(context.Background(), min(4*timeout, watchdogTimeout/3))
	defer cancel()
	for ctx.Err() == nil {
		_ = before.machine.commit(ctx) // it only keeps the disks busy
		sleep(timeout/10, ctx.Done())
	}
	if now := c.leadership(); now != before {
		c.failf(ruleSlowFollowers, "%v led in term %d, and now %v leads in term %d", before.machine, before.term, now.machine, now.term)
	}
	heal()
	c.checkRecovery()
}
