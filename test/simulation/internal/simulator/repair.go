// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A corrupt member replaces itself. Its job only breaks files and waits: the operator steps in
// at the limit repairs-per-day, and publishes new addresses.

const (
	ruleRepairs        = "a corrupt member repairs itself while a majority is healthy"
	ruleFindsNoPhantom = "only a member with a corrupt file reports one"
	ruleRepairQuorum   = "a repair removes a voter only while a majority of the others is healthy"
	ruleRepairProof    = "a repair deletes data only with proof that the cluster has it"
	ruleRepairLimit    = "a machine is repaired at most repairs-per-day times"

	stateRepaired         = "a corrupt member repairs itself"
	stateRepairedServing  = "a corrupt member serves until its removal"
	stateRepairedElection = "the leader changes during a repair"
	stateRepairsOverlap   = "a member finds corruption during another repair"
	stateRepairDeletes    = "a repaired member deletes its old data"
	stateRepairLimit      = "a machine reaches repairs-per-day"
	stateMajorityStops    = "a corrupt majority stops, and has lost nothing"
	stateMajorityRecovers = "a corrupt majority recovers"
)

var repairStates = []string{
	stateRepaired, stateRepairedServing, stateRepairedElection, stateRepairsOverlap, stateRepairDeletes, stateRepairLimit, stateMajorityStops, stateMajorityRecovers,
}

// Log records of a repair.
const (
	scrubFinds   event = "the scrub has found a corrupt file; check the disk"
	scrubClears  event = "a corrupt file is no longer in use, or is intact again"
	startsRepair event = "this member is corrupt: it serves nothing, and asks its cluster for a repair"
	deletesOld   event = "the data of the corrupt member that this one replaces is deleted"
)

const repairsPerDay = "repairs-per-day"

var repairFault = &kind{"self-repair", 1.2, corruptForRepair}

// corruption is what the checks know of the last member of a machine whose files were broken.
type corruption struct {
	member   uint64
	active   bool          // its job waits for the repair
	unproven bool          // it has lost its log, so nobody knows where its history ends
	revision int64         // that it had applied
	noticed  time.Duration // when it first reported the corruption; zero: it has not
	term     uint64        // of the leader at that time
	stopped  bool          // it has refused to start

	// The findings of one process, which it has reported without a gap since some time.
	process  *host.Process
	findings int
	since    time.Duration
}

// withoutRepairs leaves the member's corruption to the operator, from its next start on.
func (m *machine) withoutRepairs() (undo func()) {
	m.settings[repairsPerDay], m.fleet.corruption = "0", corruption{member: m.member.id}
	return func() { delete(m.settings, repairsPerDay) }
}

// expectRepair condemns the member before its files are broken.
func (m *machine) expectRepair() {
	m.condemn()
	id := m.member.id
	m.fleet.corruption, m.fleet.former = corruption{member: id, active: true, revision: m.served.revision}, id
	m.excuse(func(err error) bool {
		return m.member != nil && m.member.id == id && (isFinal(err) || says(err, "the next start of cleatd repairs this member"))
	})
}

// isCorrupted reports whether the data directory still belongs to the member whose files were broken.
func (m *machine) isCorrupted() bool {
	text, _ := os.ReadFile(m.path("data/member.json")) // it may be missing
	return strings.Contains(string(text), fmt.Sprintf("%x", m.fleet.corruption.member))
}

// corruptForRepair flips bits in the log and the store of a member. Many are unused, so it
// loses a file in the end unless its repair has begun.
func corruptForRepair(i *injection) func() {
	// By chance alone, hardly any run would corrupt one machine that often.
	isAtLimit := func(m *machine) bool { return m.fleet.repairs == i.cluster.plan.repairsPerDay && m.expendable() }
	m := cmp.Or(i.victim(isAtLimit), i.victim((*machine).expendable))
	if m == nil {
		return nothing
	}
	m.expectRepair()
	cluster := m.clusterID()
	i.begin(m, func(j *job) {
		r := &m.fleet.corruption
		begun := func() bool { return r.stopped || j.refused != nil || !j.isCorrupted() || j.has("data/removed") }
		for n := j.IntN(4); n > 0 && !begun(); n-- {
			j.flipBit(func() bool { return !begun() }, "raft/", ".wal", ".db", "state/", ".sst", ".sst", ".sst", "MANIFEST")
			j.awaitAny(3*time.Second, begun)
			if r.findings > 0 {
				j.awaitAny(6*time.Second, begun)
			}
		}
		if !begun() {
			release := j.hold()
			j.PowerOff()
			if j.isCorrupted() {
				lost := pick(j.dice, []string{"raft"}, []string{"raft", "state"}, []string{"raft/stable.db"}, []string{"raft/wal", "raft/log.db"})
				r.unproven, r.stopped = !j.has("data/repair"), true
				j.removeData(lost)
				if !j.has("data/state") { // nothing is left to keep
					r.unproven, j.fleet.former = false, 0
				}
			}
			release()
		}
		j.awaitRepair(cluster)
	}).latent = true
	return nothing
}

func (m *machine) hasRepairToken() bool {
	note, _ := os.ReadFile(m.path("data/repair")) // it may be missing
	return tokenPattern.Match(note)
}

// awaitAny waits for a condition, but only for some time.
func (m *machine) awaitAny(limit time.Duration, done func() bool) bool {
	for end := host.Now() + limit; !done() && host.Now() < end; {
		time.Sleep(20 * time.Millisecond)
	}
	return done()
}

// awaitRepair waits until the machine has a healthy new member.
func (j *job) awaitRepair(cluster uint64) {
	c, r := j.cluster, &j.fleet.corruption
	limit, _ := strconv.Atoi(c.settings[repairsPerDay]) // the plan has set it
	j.until("the member repairs itself", func() error {
		switch {
		case j.intact(), j.fleet.repairs >= limit && says(j.refused, "has reached repairs-per-day"):
			return nil
		case j.refused != nil:
			c.failf(ruleRepairs, "%s: %v", j.machine, j.refused)
		case c.fleet.moves > 0:
			j.followAddresses()
		}
		return errors.New("it has not")
	})
	if !j.intact() {
		c.reach(stateRepairLimit)
		*r, j.fleet.former = corruption{}, 0
		j.replace(cluster)
		return
	}
	j.latent = false
	j.awaitHealth(cluster)
	j.fleet.repairs++
	if j.fleet.repairs > limit {
		c.failf(ruleRepairLimit, "%s was repaired %d times", j.machine, j.fleet.repairs)
	}
	c.reach(stateRepaired)
	r.active = false
	if r.noticed > 0 && !r.stopped {
		c.reach(stateRepairedServing)
	}
	if r.noticed > 0 && c.leadership().term > r.term {
		c.reach(stateRepairedElection)
	}
}

// checkRepairRecord is called with each record of a machine's log.
func (m *machine) checkRepairRecord(e event) {
	c, r := m.cluster, &m.fleet.corruption
	switch e {
	case scrubClears:
		r.findings--
	case scrubFinds, startsRepair:
		if c.plan.blocksNoLog() && (r.member == 0 || m.member != nil && m.member.id != r.member) {
			c.failf(ruleFindsNoPhantom, "%s: %s", m, e)
		}
		if r.process != m.process || r.findings <= 0 {
			r.process, r.findings, r.since = m.process, 0, host.Now()
		}
		r.findings++
		r.stopped = r.stopped || e == startsRepair
		if r.noticed > 0 {
			return
		}
		r.noticed, r.term = host.Now(), c.leadership().term
		if m.fleet.job != nil && slices.ContainsFunc(allBut(c.members(), m), (*machine).isInRepair) {
			c.reach(stateRepairsOverlap)
		}
	case deletesOld:
		if r.member == 0 || m.holdsData(r.member) {
			return
		}
		c.reach(stateRepairDeletes)
		if r.unproven {
			c.failf(ruleRepairProof, "%s has deleted the data of member %x, which had lost its log", m, r.member)
		}
		if !c.plan.space.tight() && m.running() != nil && m.member.state.Store().Revision() < r.revision {
			c.failf(ruleKept, "%s has deleted the data of member %x before it has revision %d", m, r.member, r.revision)
		}
	}
}

func (m *machine) isInRepair() bool {
	return m.fleet.corruption.active && m.fleet.corruption.noticed > 0
}

// blocksNoLog reports whether records arrive when they are written.
func (p *plan) blocksNoLog() bool { return !slices.Contains(p.kinds, blockedLogFault) }

// checkRepairQuorum is called when a voter was removed. The leader has probed the others after
// that voter noticed its corruption, so it knew of all who have reported theirs since before then.
func (c *cluster) checkRepairQuorum(removed uint64, voters []uint64) {
	for _, m := range c.members() {
		r := m.fleet.corruption
		if r.member != removed || !m.isInRepair() || !c.plan.blocksNoLog() {
			continue
		}
		corrupt := slices.DeleteFunc(c.members(), func(o *machine) bool {
			s := o.fleet.corruption
			return !slices.Contains(voters, s.member) || s.findings <= 0 || !s.process.Running() || s.since >= r.noticed
		})
		if len(voters)-len(corrupt) <= len(voters)/2 {
			c.failf(ruleRepairQuorum, "%s is removed, although of %d other voters %v are corrupt", m, len(voters), corrupt)
		}
	}
}
