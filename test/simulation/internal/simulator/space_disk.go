// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// machineSpace is what the checks know of a machine's disk.
type machineSpace struct {
	episodeSpace
	lastStart
	releases     []func() // of what other programs have taken
	unfinished   []string // tables and blob files that were not closed
	store        *storeFS // of the last start
	measurements []measurement
	seenFree     map[string]int64 // in the last measurement of each goroutine
	mergeDelay   time.Duration    // of each file of a Pebble compaction
}

// episodeSpace is the part that begins anew with each episode.
type episodeSpace struct {
	ballasted *host.Process // it has accepted a write, so it has its ballast
	squeezed  bool          // its disk was filled while that ran, and it has not started since
	takes     int           // how often they have taken a part of the reserve
	noticed   time.Duration // when the member checks its disk after the last time, at the latest
	starved   bool          // its writes may fail
	mergesFit bool          // its Pebble compactions had no backlog when the episode began
}

// resetSpace follows a write that all members have accepted.
func (c *cluster) resetSpace() {
	for _, m := range c.members() {
		r := m.running()
		m.space.episodeSpace = episodeSpace{ballasted: m.process, mergesFit: r != nil && !r.state.Store().LacksSpace()}
		m.releaseSpace()
	}
}

// take lets another program take all free space but some bytes.
func (m *machine) take(leave int64) (release func()) {
	s := &m.space
	var owed int64
	if s.takes == 0 { // deletes were admitted for the space that is taken now
		owed = 2 * int64(m.cluster.workload.UncompactedDeletes())
	}
	m.logf("another program leaves %d of %d free bytes; deletes still need %d", leave, m.Disk.Free(), owed)
	release = m.Disk.Fill(leave)
	s.releases = append(s.releases, release)
	if m.belowReserve() {
		s.squeezed = s.squeezed || s.ballasted == m.process && m.process.Running()
		s.takes++
		m.awaitNotice()
		s.starved = s.starved || leave-owed < safeRoom
	}
	s.starved = s.starved || m.cluster.plan.space.coarse // its memtable may exceed the reserve
	return release
}

// idleCheck is the longest time between two checks of a member's disk.
func (p *plan) idleCheck() time.Duration {
	return time.Duration(float64(1200*time.Millisecond) / (1 - p.drift))
}

// awaitNotice allows a member that writes no log to miss a change of its disk for a while.
func (m *machine) awaitNotice() {
	s, r := &m.space, m.running()
	s.noticed = host.Now()
	if r == nil {
		return
	}
	idle, written := m.cluster.plan.idleCheck(), r.node.LogWritten()
	latest := host.Now() + idle
	s.noticed = latest
	go func() {
		if !sleep(idle, written) && s.noticed == latest {
			s.noticed = host.Now()
		}
	}()
}

func (m *machine) releaseSpace() {
	together(m.space.releases...)()
	m.space.releases = nil
}

func (m *machine) ballast() int64 {
	bytes, _ := m.Disk.Files("data/raft/ballast")
	return bytes
}

func (m *machine) belowReserve() bool {
	return m.Disk.Free()+m.ballast() < int64(m.cluster.plan.space.reserve)
}

// aboveReserve is not the opposite of belowReserve: in between, a member may refuse writes.
func (m *machine) aboveReserve() bool {
	return m.Disk.Free()+m.ballast() >= int64(m.cluster.plan.space.reserve)*21/20
}

// hindered reports whether a recent fault may have come between a check of the disk and a write.
func (m *machine) hindered() bool {
	for e := range m.excuses {
		if e.covers(errWatchdog) {
			return true
		}
	}
	return false
}

// inFlight is how long a member may act on a check of its disk.
const inFlight = 400 * time.Millisecond

// checkRefusal requires a reason for a write that does not fit.
func (m *machine) checkRefusal(path string, bytes int64) {
	c, s := m.cluster, &m.space
	leads := c.plan.voters > 1 && m.running() != nil && m.running().leads > 0 // it cannot refuse entries
	switch {
	case s.starved:
	case s.takes > 0 && (host.Now()-s.noticed < inFlight || leads || m.hindered()):
	case c.plan.has("delays") && m.hindered():
	default:
		c.failf(ruleOwnWrites, "%s has no space for %d bytes of %s%s", m, bytes, path, c.describeDisks())
	}
	s.starved = s.starved || !strings.Contains(path, "state/restore/") // a checkpoint is only sent again
}

// checkPreallocation allows half of the free space, and some more for concurrent writes.
// A member that a fault has held up may act on the space that it saw before.
func (m *machine) checkPreallocation(path string, bytes int64) {
	free := m.Disk.Free()
	if m.hindered() {
		seen, measured := m.space.seenFree[goroutineID()]
		if !measured || !isSegment(path) {
			return
		}
		free = max(free, seen)
	}
	if bytes > free/2+64<<10 {
		m.cluster.failf(ruleMargin, "%s preallocates %d of %d free bytes for %s", m, bytes, free, path)
	}
}

// checkFullDisk reports whether cleatd has ended because its disk has refused a write.
func (m *machine) checkFullDisk(err error) bool {
	if !m.space.starved || !isFull(err) || says(err, errWriteBack.Error()) {
		return false
	}
	m.cluster.reach(stateFullExit)
	return true
}

func isFull(err error) bool { return strings.Contains(err.Error(), syscall.ENOSPC.Error()) }

// expectStart returns the check of a start's result. The first start after a disk was
// filled has most of the ballast.
func (m *machine) expectStart() (check func(error)) {
	host.Outside(m.watchNames)
	promised, takes := m.space.squeezed && !m.cluster.plan.space.coarse, m.space.takes
	m.space.squeezed = false
	return func(err error) {
		switch {
		case !promised || takes != m.space.takes:
		case err == nil:
			m.cluster.reach(stateFullStart)
		case isFull(err) && !m.hindered():
			m.cluster.failf(ruleStarts, "%s: %v", m, err)
		}
	}
}

func (c *cluster) observeSpace() {
	for _, m := range c.members() {
		r := m.running()
		if r == nil {
			continue
		}
		if r.node.LacksSpace() {
			c.reach(stateStalled)
		}
		if !r.state.Store().LacksSpace() {
			continue
		}
		c.reach(stateMergeCanceled)
		// Other members' entries may take a part of the reserve, and so may writes between
		// two checks of the disk. A small compaction then waits for the ballast.
		large := m.space.store != nil && m.space.store.lastOutput > int64(c.plan.space.reserve)*10/32
		if large && m.space.mergesFit && m.space.takes == 0 && len(c.members()) == 1 && !c.plan.space.coarse && !m.hindered() {
			c.failf(ruleMergesFit, "%s has canceled one%s", m, c.describeDisks())
		}
	}
}

// tableBytes scales the member's own choice on a small disk, and is the plan's otherwise.
func (m *machine) tableBytes(chosen int64) int64 {
	p := m.cluster.plan
	if p.space.reserve == 0 || p.space.coarse {
		return int64(p.sizes.table)
	}
	return max(chosen/spaceScale, smallTable)
}
