// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// Some runs have small disks, or a quota. Clients fill them in every episode, and at its
// end the operator deletes and compacts.

const (
	ruleOwnWrites   = "cleat's own writes never fill a disk"
	ruleStarts      = "a member starts on a full disk"
	ruleKeepsQuorum = "a full disk never takes the quorum"
	ruleFrees       = "deleting and compacting let writes resume"
	ruleQuota       = "the data stays within the quota"

	stateStalled    = "a member refuses entries for lack of space"
	stateFullStart  = "a member starts on a full disk"
	stateFullExit   = "another program fills a disk, and the member exits"
	stateWritesBack = "deleting and compacting let writes resume"
)

var spaceStates = []string{stateStalled, stateFullStart, stateFullExit, stateWritesBack}

const (
	// smallReserve is a 64th of the least default. With less, the steps in which a member
	// checks and overdraws its disk, 256 KiB each, would not fit into their margins.
	smallReserve = 4 << 20
	// smallTable is to smallReserve as a table is to the default reserve.
	smallTable = smallReserve / 32
	// fillRate takes a twentieth of the reserve between two checks of the disk.
	fillRate = 2 << 20
	// quotaSlack is what members admit until the alarm is raised.
	quotaSlack = 1 << 20
	// freeingTime covers the longest back-off of a Pebble compaction.
	freeingTime = 3 * time.Minute
)

// space is the part of a plan about disk space. The zero value limits nothing.
type space struct {
	reserve  int
	room     int  // on the smallest disk, above the reserve
	unequal  bool // some disks are larger
	quota    int
	longKeys bool // so that deletes write much
}

func (s space) tight() bool { return s.room > 0 || s.quota > 0 }

func (s space) String() string {
	if !s.tight() {
		return ""
	}
	return fmt.Sprintf("reserve %d, room %d, unequal %t, quota %d, long keys %t, ", s.reserve, s.room, s.unequal, s.quota, s.longKeys)
}

func (s space) configure(settings map[string]string) {
	if s.room > 0 {
		settings["reserve-bytes"] = fmt.Sprint(s.reserve)
	}
	settings["quota-backend-bytes"] = fmt.Sprint(s.quota)
}

var foreignProgram = &kind{"another program fills the disk", 0, fillDisk}

// drawSpace changes the sizes and the kinds of faults of a run with little space.
func (p *plan) drawSpace() {
	d := newDice(p.seed, 40)
	n := d.IntN(40)
	switch {
	case p.wantsAny() && !p.wants("small disks") && !p.wants("quota"):
		return
	case p.wants("quota"), n == 0 && !p.wants("small disks"):
		p.space = space{quota: d.bytes(2<<20, 4<<20)}
	case p.wants("small disks"), n <= 4:
		p.space = space{reserve: smallReserve, room: d.bytes(3<<20, 8<<20), unequal: d.oneIn(2), longKeys: d.oneIn(3) || p.wants("long keys")}
		if p.space.longKeys { // a member's share must hold the least that cleatctl deletes at once
			p.space.reserve *= 2
			p.space.unequal = p.space.unequal && p.wants("long keys") // a known limit: docs/simulation.md
		}
	default:
		return
	}
	p.voters, p.learners = min(p.voters, pick(d, 3, 3, 5)), min(p.learners, d.IntN(2)) // each one costs much here
	p.logStore = "wal"                                                                 // bolt's file never shrinks
	p.oldFormat, p.certificateLife = 0, 0                                              // a member that refuses entries cannot upgrade or renew
	p.sizes.table, p.sizes.memtable = smallTable, 2*smallTable
	p.sizes.segment, p.sizes.snapshot = d.bytes(128<<10, 512<<10), d.bytes(128<<10, 512<<10)
	p.sizes.trailing = pick(d, p.sizes.trailing, 64<<20)
	// Copies of the data need more space than these disks have.
	plain := slices.Concat(processFaults, networkFaults, diskFaults)
	p.kinds = slices.DeleteFunc(p.kinds, func(k *kind) bool { return !slices.Contains(plain, k) })
	p.kinds = append(p.kinds, pick(d, processFaults[:3]...))
	if p.space.room > 0 && d.oneIn(2) {
		p.kinds = append(p.kinds, foreignProgram, foreignProgram)
	}
}

// fitEpisodesToSpace leaves time to fill the disks. A member may refuse what does not fit,
// even if a bare majority needs it, or a client.
func (p *plan) fitEpisodesToSpace() {
	if !p.space.tight() {
		return
	}
	p.episodes = p.episodes[:2]
	for i := range p.episodes {
		e := &p.episodes[i]
		e.bareMajority, e.calm = false, 0
		if i > 0 { // the faults meet full disks
			e.length += 5 * time.Second
			for j := range e.faults {
				e.faults[j].begins += time.Duration(e.faults[j].seed % uint64(5*time.Second))
			}
		}
	}
}

// machineSpace is what the checks know of a machine's disk.
type machineSpace struct {
	// ballasted has accepted a write, so it has its ballast, and no fault has taken space since.
	ballasted *host.Process
	squeezed  bool // its disk was filled then, and it has not started since
	fills     int  // by another program, in this episode
	excused   bool // it has exited because the disk was full, in this episode
}

// limitSpace gives the members their small disks.
func (c *cluster) limitSpace() {
	s, d := c.plan.space, newDice(c.plan.seed, 41)
	for _, m := range c.members() {
		if size := s.reserve + s.room; s.room > 0 {
			if s.unequal && !d.oneIn(3) {
				size += d.bytes(s.reserve/2, 2*smallReserve)
			}
			m.logf("the disk has %d bytes", size)
			m.Disk.Resize(int64(size))
		}
	}
}

// liftSpaceLimits lets the clients finish.
func (c *cluster) liftSpaceLimits() {
	for _, m := range c.machines {
		m.Disk.Resize(0)
	}
}

// fillDisks has a client write until over is closed.
func (c *cluster) fillDisks(over <-chan struct{}) {
	s, d := c.plan.space, newDice(c.plan.seed, uint64(host.Now()))
	if !s.tight() {
		return
	}
	b := workload.Bulk{Bytes: 2*s.quota + s.room + 2*smallReserve, Key: 16, Value: d.bytes(2<<10, 64<<10), Rate: fillRate}
	if !s.unequal && s.room > 0 {
		b.Bytes = 3 * s.room / 2
	}
	if s.longKeys {
		b.Key, b.Value = d.bytes(700, 4000), pick(d, 0, 200)
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		for sleep(200*time.Millisecond, over) {
			c.observeSpace()
		}
	}()
	c.workload.Fill(ctx, d.Uint64(), b)
}

func (c *cluster) observeSpace() {
	for _, m := range c.members() {
		if r := m.running(); r != nil && r.node.LacksSpace() {
			c.reach(stateStalled)
		}
	}
	if quota := c.plan.space.quota; quota > 0 && !c.plan.has("delays") && c.workload.BulkBytes() > quota+quotaSlack {
		c.failf(ruleQuota, "the cluster has %d bytes of data, and a quota of %d", c.workload.BulkBytes(), quota)
	}
}

func (p *plan) has(name string) bool {
	return slices.ContainsFunc(p.kinds, func(k *kind) bool { return k.name == name })
}

// fillDisk has another program take all space, or all but a part of the reserve, on one
// machine or on all.
func fillDisk(i *injection) func() {
	machines, leave := []*machine{i.machine}, pick(i.dice, 0, int64(i.size*float64(i.cluster.plan.space.reserve)))
	if i.oneIn(3) {
		machines = i.cluster.members()
	}
	return each(machines, func(m *machine) func() {
		if m.Disk.Size() > 16*smallReserve {
			return nothing
		}
		m.space.squeezed, m.space.ballasted = m.space.ballasted == m.process && m.process.Running(), nil
		m.space.fills++
		return together(m.Disk.Fill(leave), m.start)
	})
}

// checkFullDisk reports whether cleatd has ended because its disk is full, and checks that
// it has a reason.
func (m *machine) checkFullDisk(err error) bool {
	c := m.cluster
	if c.plan.space.room == 0 || !isFull(err) {
		return false
	}
	switch {
	case m.space.fills > 0:
		c.reach(stateFullExit)
	case c.plan.has("delays"): // the check of the disk may be late
	case c.plan.space.longKeys && c.plan.space.unequal && !c.hasMajoritysDisk(m): // it may not have space for a delete
	default:
		c.failf(ruleOwnWrites, "%s: %v", m, err)
	}
	m.space.excused = true
	return true
}

// hasMajoritysDisk reports whether the voters with a larger disk are no majority.
func (c *cluster) hasMajoritysDisk(m *machine) bool {
	larger := slices.DeleteFunc(c.members(), func(o *machine) bool { return o.role != voter || o.Disk.Size() <= m.Disk.Size() })
	return len(larger) <= c.plan.voters/2
}

// expectStart returns the check of a start's result. The first start after a disk was
// filled has most of the ballast.
func (m *machine) expectStart() (check func(error)) {
	promised, fills := m.space.squeezed, m.space.fills
	m.space.squeezed = false
	return func(err error) {
		switch {
		case !promised || fills != m.space.fills:
		case err == nil:
			m.cluster.reach(stateFullStart)
		case isFull(err) && !m.cluster.plan.has("failing disk"):
			m.cluster.failf(ruleStarts, "%s: %v", m, err)
		}
	}
}

func isFull(err error) bool { return strings.Contains(err.Error(), syscall.ENOSPC.Error()) }

// checkSpace requires a commit when all faults are healed. Then the operator deletes and
// compacts until all members accept writes.
func (c *cluster) checkSpace() {
	if !c.plan.space.tight() {
		return
	}
	for _, m := range c.members() {
		if m.space.squeezed = false; m.space.excused && m.space.fills == 0 { // only a larger disk helps
			m.Disk.Resize(m.Disk.Size() + smallReserve)
		}
	}
	next := 0
	someMember := func() *machine { next++; return c.members()[next%len(c.members())] }
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+15*time.Second)
	defer cancel()
	if err := eventually(ctx, 2*time.Second, func(ctx context.Context) error { return someMember().commit(ctx) }); err != nil {
		c.failf(ruleKeepsQuorum, "%v", err)
	}
	refused := c.awaitGrowth(time.Second) != nil
	for until := host.Now() + freeingTime; ; {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_, err := someMember().cleatctl(ctx, "del", workload.BulkPrefix, "--prefix", "--compact")
		if cancel(); err == nil {
			err = c.awaitGrowth(10 * time.Second)
		}
		if err == nil {
			break
		}
		if time.Sleep(time.Second); host.Now() > until {
			c.failf(ruleFrees, "after %s: %v%s", freeingTime, err, c.describeDisks())
		}
	}
	if refused {
		c.reach(stateWritesBack)
	}
	for _, m := range c.members() {
		m.space = machineSpace{ballasted: m.process}
	}
}

// awaitGrowth waits until each member has caught up and accepted a put.
func (c *cluster) awaitGrowth(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for _, m := range c.members() {
		err := eventually(ctx, 3*time.Second, func(ctx context.Context) error {
			if err := m.read(ctx); err != nil {
				return err
			}
			_, err := pb.NewKVClient(c.probes[m]).Put(ctx, &pb.PutRequest{Key: []byte(healthKey)}, grpc.WaitForReady(true))
			return err
		})
		if err != nil {
			return fmt.Errorf("%s accepts no put: %w", m, err)
		}
	}
	return nil
}

func (c *cluster) describeDisks() (text string) {
	for _, m := range c.members() {
		text += fmt.Sprintf("\n%s has %d of %d bytes free; log %d, state %d", m, m.Disk.Free(), m.Disk.Size(), m.Disk.Used("data/raft/wal"), m.Disk.Used("data/state"))
	}
	return text
}
