// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// pressure is the squeeze of the current episode.
type pressure struct {
	squeeze
	dice
	episode  int
	keyBytes int // of each key of the bulk data, at least
	machines []*machine
	laggard  *machine // nil: none
	endLag   func()
}

// limitSpace gives the members their small disks.
func (c *cluster) limitSpace() {
	if c.plan.space.reserve == 0 {
		return
	}
	for _, m := range c.members() {
		m.Disk.Resize(int64(c.plan.space.reserve + spareRoom))
		m.space.seenFree = map[string]int64{}
		if f := m.space.store; f != nil {
			f.nearSince = host.Now() // its disk was large until now
		}
		m.Disk.OnRefusal, m.Disk.OnPreallocation, m.Disk.OnMeasurement = m.checkRefusal, m.checkPreallocation, m.noteMeasurement
	}
	if c.plan.space.idles {
		c.squeezeIdleCluster()
	}
	if c.awaitGrowth(2*c.plan.idleCheck()) == nil {
		c.resetSpace()
	}
	go func() {
		for sleep(200*time.Millisecond, c.ended) {
			c.observeSpace()
		}
	}()
}

// liftSpaceLimits lets the clients finish.
func (c *cluster) liftSpaceLimits() {
	for _, m := range c.machines {
		m.Disk.Resize(0)
	}
}

// fillDisks has a client write, and squeezes the episode's victims. It may outlast the faults.
func (c *cluster) fillDisks() {
	s, p := c.plan.space, &c.pressure
	if !s.tight() {
		return
	}
	*p = pressure{squeeze: s.squeezes[p.episode], dice: newDice(c.plan.seed, uint64(host.Now())), episode: p.episode + 1}
	c.logf("the squeeze is %v", p.squeeze)
	if p.oneIn(2) {
		c.workload.RaceAlarm(p.Uint64())
	}
	b := s.drawBulk(p.dice)
	p.keyBytes = b.Key
	switch {
	case s.quota > 0:
		b.Bytes = 2 * s.quota
		c.fill(b, p.Uint64())
	case p.leaves == aboveReserve:
		c.fillUpToReserve(b)
	default:
		c.fillAndSqueeze(b)
	}
}

func (s space) drawBulk(d dice) workload.Bulk {
	b := workload.Bulk{Bytes: d.bytes(5<<19, 3<<20), Key: 16, Value: d.bytes(4<<10, 32<<10), Rate: fillRate, Churn: pick(d, 0, 0, 0, 2, 10)}
	switch {
	case s.data == largeValues && s.harsh && s.reserve == smallReserve: // a fifth exceeds Pebble's first level
		b.Bytes = 9 << 19
	case s.data == largeValues && s.coarse: // its Pebble compaction does not fit even with the ballast
		b.Bytes = 9 << 19
	case s.data == smallValues:
		b.Bytes, b.Value = 7<<19, 200
	case s.data == longKeys:
		b.Key, b.Value = d.bytes(700, 4000), pick(d, 0, 200)
		if !s.coarse {
			b.Bytes /= 2
		}
	}
	return b
}

func (c *cluster) fill(b workload.Bulk, seed uint64) {
	timeout := max(time.Second, 2*time.Second*time.Duration(b.Bytes)/fillRate)
	if c.pressure.absent { // the backlog must grow, even if faults stop the majority for a while
		timeout += 3 * time.Second
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c.workload.Fill(ctx, seed, b)
	if quota := c.plan.space.quota; quota > 0 && !c.plan.has("delays") && c.workload.BulkBytes() > quota+quotaSlack {
		c.failf(ruleQuota, "the cluster has %d bytes of data, and a quota of %d", c.workload.BulkBytes(), quota)
	}
}

// fillUpToReserve leaves the victims less than the client writes, beside the reserve.
func (c *cluster) fillUpToReserve(b workload.Bulk) {
	p := &c.pressure
	p.machines = c.resolveVictims()
	if p.lags {
		c.beginLag(b)
		b.Bytes, b.Churn = 2*c.plan.space.reserve, 0 // more than the victim has, even without its log
	}
	spare := p.bytes(2<<20, 3<<20)
	if c.plan.space.data == smallValues { // the tables must exceed the reserve
		spare += 2 << 20
	}
	if p.absent {
		spare, b.Churn = 512<<10, 0
		defer each(p.machines, func(m *machine) func() { return down(m, m.terminate) })()
	}
	for _, m := range p.machines {
		m.take(int64(c.plan.space.reserve+spare) - m.ballast())
	}
	c.fill(b, p.Uint64())
}

// beginLag lets a voter that is no victim miss writes. It returns on a link so slow that it
// still lacks them when the quorum is checked.
func (c *cluster) beginLag(b workload.Bulk) {
	p := &c.pressure
	voters := slices.DeleteFunc(allBut(c.members(), p.machines...), func(m *machine) bool { return m.role != voter })
	if leads := c.leadership().machine; leads != nil {
		voters = allBut(voters, leads)
	}
	m := pick(p.dice, voters...)
	restart := m.stopAndWait(m.kill)
	b.Churn = 0
	c.fill(b, p.Uint64())
	if p.oneIn(2) { // it needs a checkpoint
		for _, other := range c.members() {
			other.trimLog()
		}
	}
	inward := slices.DeleteFunc(linksBetween([]*machine{m}, allBut(c.members(), m)), func(l host.Link) bool { return l.To != m.Machine })
	m.logf("it lags")
	p.laggard, p.endLag = m, host.Inject(host.LinkFault{Links: inward, ByteTime: time.Second / time.Duration(p.bytes(50<<10, 125<<10))})
	restart()
	time.Sleep(p.duration(time.Second, 5*time.Second))
}

// fillAndSqueeze takes the victims' space after the writes or between them, and again
// when they have released ballast.
func (c *cluster) fillAndSqueeze(b workload.Bulk) {
	p := &c.pressure
	p.machines = c.resolveVictims()
	if p.leaves == noRoom {
		c.fillWithInterruptions(b)
	} else {
		c.fill(b, p.Uint64())
	}
	if c.plan.space.coarse { // their large memtables would not fit
		each(p.machines, func(m *machine) func() { return m.stopAndWait(m.terminate) })()
	}
	b.Bytes = safeRoom * 3 / 2
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() {
		for _, wait := range []time.Duration{p.duration(100*time.Millisecond, time.Second), time.Second} {
			time.Sleep(wait)
			c.squeezeAgain()
		}
	})
	if p.leaves == someRoom && !p.oneIn(3) {
		work.Wait()
	}
	if minority := 2*len(p.machines) < c.plan.voters; minority || p.leaves == noRoom {
		c.fill(b, p.Uint64())
	}
}

// fillWithInterruptions takes all space of a victim for a moment whenever it creates a file.
// The client then pauses, so that the member's background work goes on.
func (c *cluster) fillWithInterruptions(b workload.Bulk) {
	p := &c.pressure
	b.Bytes /= 3
	for range 5 {
		m, lasts := pick(p.dice, p.machines...), p.duration(100*time.Microsecond, 10*time.Millisecond)
		ctx, pause := context.WithTimeout(context.Background(), time.Second)
		disarm := m.atNewFile(p.dice, func() {
			time.AfterFunc(lasts, m.take(0))
			pause()
		})
		c.workload.Fill(ctx, p.Uint64(), b)
		disarm()
		pause()
		time.Sleep(200 * time.Millisecond)
		m.stopAndWait(m.kill)()
	}
}

// stopAndWait is down, but both steps wait for cleatd.
func (m *machine) stopAndWait(end func()) (restart func()) {
	release := down(m, end)
	<-m.process.Done()
	return func() {
		release()
		for until := host.Now() + freeingTime; !m.ready && m.process.Running(); time.Sleep(10 * time.Millisecond) {
			if host.Now() > until {
				m.cluster.failf(ruleStarts, "%s is not ready and has not exited after %s%s", m, freeingTime, m.cluster.describeDisks())
			}
		}
	}
}

// squeezeAgain takes what the victims have freed.
func (c *cluster) squeezeAgain() {
	p, leave := &c.pressure, 0
	switch {
	case p.leaves == aboveReserve:
		return
	case p.leaves == someRoom && c.plan.space.coarse: // enough for eager rewrites of blob files
		leave = p.bytes(13<<17, 2<<20)
	case p.leaves == someRoom:
		leave = p.bytes(safeRoom, smallReserve*7/16)
	}
	for _, m := range p.machines {
		m.take(int64(leave))
	}
}

func (c *cluster) resolveVictims() []*machine {
	members := shuffled(c.pressure.dice, c.members())
	switch r := c.pressure.victims; r {
	case allMembers:
		return members
	case aMajority:
		return slices.DeleteFunc(members, func(m *machine) bool { return m.role != voter })[:c.plan.voters/2+1]
	default:
		if m := c.resolve(r, c.pressure.dice); m.role != agent {
			return []*machine{m}
		}
		return members[:1]
	}
}

var foreignProgram = &kind{"another program fills the disk", 0, fillDisk}

// fillDisk takes all space, or all but a part of the reserve, for a while. It begins at
// once, or just before a member writes to a new file.
func fillDisk(i *injection) func() {
	machines, leave := []*machine{i.machine}, pick(i.dice, 0, 0, int64(i.size*float64(i.cluster.plan.space.reserve)))
	if i.oneIn(3) || i.machine.role == agent {
		machines = i.cluster.members()
	}
	atOnce := i.oneIn(3)
	return each(machines, func(m *machine) func() {
		if atOnce {
			return together(m.take(leave), m.start)
		}
		release := nothing
		return together(m.atNewFile(i.dice, func() { release = m.take(leave) }), func() { release() }, m.start)
	})
}

// atNewFile calls do before the first write to one of the next files of the log or the store.
func (m *machine) atNewFile(d dice, do func()) (disarm func()) {
	dir, count := "raft/wal/", 1
	if d.oneIn(3) {
		dir, count = "state/", 1+d.IntN(8)
	}
	return m.Disk.BeforeChange(count, func(path string) bool {
		if !strings.Contains(path, dir) {
			return false
		}
		bytes, found := m.Disk.Files(path)
		return found == 1 && bytes == 0
	}, do)
}
