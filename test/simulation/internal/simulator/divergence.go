// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/raft"
)

// At the end of a run, one of three voters applies another command than its log has, as
// faulty memory would make it. Only the digests show that (raft/digest.go). A third member
// may be down meanwhile, so that no majority decides, and may need a checkpoint afterwards.

const (
	ruleDisputed = "a member whose digest is disputed serves no linearizable reads"
	ruleDiverged = "a member that differs from a majority stops"

	stateDiverged = "a member stops because its digest differs"
	stateDisputed = "two members differ, and no majority decides"
)

// Neither key exists, so deleting one in place of the other changes only the digest.
var loggedKey, misreadKey = []byte("simulator/logged"), []byte("simulator/faulty")

// misread returns the entries as the member's state gets them.
func (m *member) misread(entries []raft.Entry) []raft.Entry {
	if m != m.machine.cluster.diverged {
		return entries
	}
	entries = slices.Clone(entries)
	for i := range entries {
		commands := slices.Clone(entries[i].Commands)
		for n, command := range commands {
			commands[n] = bytes.Replace(command, loggedKey, misreadKey, 1)
		}
		entries[i].Commands = commands
	}
	return entries
}

// absence is what the third member misses.
type absence int

const (
	missesNothing absence = iota
	missesEntries
	missesLog // it needs a checkpoint
)

func (c *cluster) checkDivergence(d dice) {
	leads := c.leadership().machine
	if len(c.members()) != 3 || leads == nil || len(leads.member.voters()) != 3 || c.plan.oldFormat != 0 {
		return
	}
	type variant struct {
		wrong role
		third absence
	}
	v := deal(c.plan, 40, variant{leader, missesLog}, variant{leader, missesLog}, variant{leader, missesLog},
		variant{leader, missesEntries}, variant{follower, absence(d.IntN(3))})
	followers := slices.DeleteFunc(shuffled(d, c.members()), func(m *machine) bool { return m == leads })
	wrong, healthy, third := leads, followers[0], followers[1]
	if v.wrong == follower {
		wrong, healthy = healthy, wrong
	}
	restart := nothing
	if v.third != missesNothing {
		restart = down(third, third.kill)
	}
	if v.third == missesLog {
		c.truncateLog(leads)
	}
	c.diverge(wrong)
	early := v.third == missesLog && !d.oneIn(4) // before anybody has compared digests
	if early {
		restart()
		time.Sleep(3 * c.plan.timeout)
	}
	c.checkDispute(wrong, healthy)
	if !early {
		restart()
	}
	c.resolveDispute(wrong, healthy, third, v.third == missesLog)
}

// truncateLog leaves a member that is down behind the leader's log.
func (c *cluster) truncateLog(leads *machine) {
	for range 70 { // more than the message that the leader may have built already
		c.deleteAt(leads, []byte(healthKey))
	}
	c.deleteAt(leads, bytes.Repeat([]byte{'?'}, c.plan.sizes.segment)) // only whole segments are deleted
	c.deleteAt(leads, []byte(healthKey))
	r := leads.member
	for range 20 { // a request is dropped while a snapshot is in flight
		if s := r.node.Status(); s.First+1 >= s.Last {
			return
		}
		r.process.Go(func() { r.node.TrimLog(0) })
		time.Sleep(50 * time.Millisecond)
	}
}

// deleteAt logs a delete, which the alarm CORRUPT may refuse when it is applied.
func (c *cluster) deleteAt(m *machine, key []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	if _, err := pb.NewKVClient(c.probes[m]).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key}); err != nil && !says(err, "corrupt cluster") {
		c.failf(ruleResponses, "%v", err)
	}
}

func (c *cluster) diverge(m *machine) {
	m.logf("applies another command")
	m.excuse(hasDiverged)
	m.member.observer.Diverge()
	c.diverged = m.member
	c.deleteAt(m, loggedKey)
}

// hasDiverged also covers the refusal of a later start, which has only the text.
func hasDiverged(err error) bool { return says(err, raft.ErrDiverged.Error()) }

// checkStaysDown starts a member that has exited, as a reboot would.
func (c *cluster) checkStaysDown(m *machine) {
	former := m.member
	m.start()
	if sleep(c.recovery(), m.process.Done()) || m.member != former {
		c.failf(ruleDiverged, "%s opens its log again", m)
	}
}

// checkDispute reads at both members. A leader learns of the difference from the reads of
// its follower, or from the regular comparison.
func (c *cluster) checkDispute(wrong, healthy *machine) {
	read := func(m *machine) error {
		ctx, cancel := context.WithTimeout(context.Background(), 2*c.plan.timeout)
		defer cancel()
		return m.read(ctx)
	}
	if wrong.member.leads > 0 && read(healthy) != nil {
		c.reach(stateDisputed)
	}
	if read(wrong) == nil {
		c.failf(ruleDisputed, "%s reads after it has applied another command", wrong)
	}
}

// resolveDispute requires that the healthy members serve in the end. If the third cannot
// catch up, the operator does what the log of the others says.
func (c *cluster) resolveDispute(wrong, healthy, third *machine, stuck bool) {
	if stuck {
		sleep(2*c.plan.timeout, wrong.process.Done())
		down(wrong, wrong.kill)
		healthy.end(byStop)
		healthy.start()
	} else if sleep(c.recovery(), wrong.process.Done()) {
		c.failf(ruleDiverged, "%s still runs %s after it has applied another command", wrong, c.recovery())
	} else {
		c.reach(stateDiverged)
		c.checkStaysDown(wrong)
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	if err := c.awaitHealth(ctx, []*machine{healthy, third}); err != nil {
		c.failf(ruleMajority, "without %s, which has diverged: %v", wrong, err)
	}
}
