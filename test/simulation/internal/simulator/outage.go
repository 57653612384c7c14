// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

const (
	ruleLogBytes   = "the log stays within its trailing bytes, also while a member is away"
	ruleDiskUse    = "disk use follows the data, not the number of writes"
	ruleQueueBytes = "the entries that wait to be applied stay within their share of memory"
)

// outage keeps a follower away before an episode, while a client writes. The zero value is none.
type outage struct {
	kind  *kind
	bytes int
	batch int           // bytes of a write
	churn int           // percent of the writes that a delete follows
	idle  time.Duration // for which it then stays away
}

func (a outage) String() string {
	return fmt.Sprintf("%s, %d bytes in writes of %d, churn %d %%, idle for %s", a.kind.name, a.bytes, a.batch, a.churn, a.idle.Round(time.Second))
}

// leaveBehind returns when the follower may come back. It is then the previous target.
func (c *cluster) leaveBehind(a outage) {
	d := newDice(c.plan.seed, uint64(a.bytes))
	m := c.resolve(follower, d)
	m.logf("OUTAGE %s", a)
	heal := a.kind.inject(&injection{dice: d, cluster: c, machine: m})
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c.workload.Fill(ctx, d.Uint64(), workload.Bulk{Bytes: a.bytes, Key: 16, Value: d.bytes(4<<10, a.batch), Batch: a.batch, Rate: fillRate, Churn: a.churn})
	time.Sleep(a.idle)
	c.backlog += a.bytes
	c.checkBounds(allBut(c.members(), m))
	c.lastTarget = m
	heal()
}

// checkBounds requires that the logs and directories of members that have caught up shrink
// to their limits. The default trailing log is more than a run writes, and small disks have
// tighter rules of their own (space.go).
func (c *cluster) checkBounds(members []*machine) {
	s := c.plan.sizes
	if c.plan.keepsLog || c.plan.space.tight() {
		return
	}
	logBytes := func(m *machine) int {
		status := m.member.node.Status()
		return m.member.observer.BytesBetween(status.First, status.Last)
	}
	for _, m := range members {
		c.expect(ruleLogBytes, func(context.Context) error {
			if got, most := logBytes(m), s.trailing+2*s.snapshot+logSlack; got > most {
				return fmt.Errorf("%s keeps %d bytes of entries; want at most %d", m, got, most)
			}
			return nil
		})
		c.expect(ruleDiskUse, func(context.Context) error {
			log, data := logBytes(m), c.workload.StoredBytes()
			most := int64(log*5/4 + 3*s.segment + data*3/2 + 2*s.memtable + diskSlack)
			if got := m.ownBytes(); got > most {
				return fmt.Errorf("%s uses %d bytes for %d of data and %d of entries; want at most %d", m, got, data, log, most)
			}
			return nil
		})
	}
}

// ownBytes is the use of the data directory without what never shrinks by itself.
func (m *machine) ownBytes() int64 {
	bolt, _ := m.Disk.Files("data/raft/log.db")
	return m.Disk.Used("data") - m.Disk.Used("data/kept") - m.ballast() - bolt
}

const (
	// logSlack covers the steps in which a member counts its log.
	logSlack = 768 << 10
	// diskSlack covers small files, and garbage that is not worth a Pebble compaction.
	diskSlack = 2 << 20
)

// checkQueue is called before entries are applied. A new leader commits its whole log at once.
// The size of entries is not known at a second site, where follow makes its own batches.
func (m *member) checkQueue() {
	const messageEntries = 48
	p := m.machine.cluster.plan
	if p.sizes.unapplied == 0 || m.node == nil || m.observer.HasLed() || m.machine.atSite {
		return
	}
	most := 2*(p.sizes.unapplied+logSlack) + messageEntries*p.episodes[0].outage.batch // as raft.Config promises
	host.Outside(func() {
		status := m.node.Status()
		if got := m.observer.BytesBetween(status.Applied+1, status.Commit); got > most {
			m.machine.cluster.failf(ruleQueueBytes, "%s has %d bytes; want at most %d", m.machine, got, most)
		}
	})
}
