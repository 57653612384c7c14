// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

var (
	lostDiskFault  = &kind{"lost disk", 1, loseDisk}
	lostLogFault   = &kind{"lost log", 0.3, loseLog}
	removalFault   = &kind{"removal", 1.2, removeMember}
	exodusFault    = &kind{"concurrent removals", 0.3, removeSeveral}
	promotionFault = &kind{"promotion", 0.4, promote}
)

// loseDisk destroys a member's data. The operator replaces the machine, and the new one
// may get a new address, or swap its address with another member.
func loseDisk(i *injection) func() {
	m := i.victim((*machine).expendable)
	if m == nil {
		return nothing
	}
	m.condemn()
	cluster := m.clusterID()
	m.holds++ // until it has its settings
	m.wipe()
	if i.oneIn(2) {
		i.readdress(m, 2, !i.oneIn(6))()
	}
	i.begin(m, func(j *job) {
		time.Sleep(j.duration(time.Millisecond, 4*j.cluster.plan.timeout))
		m.holds--
		j.replace(cluster)
	})
	return nothing
}

// loseLog deletes a member's raft directory, or its state too. Without repairs, it must not start again.
func loseLog(i *injection) func() {
	m := i.victim((*machine).expendable)
	if m == nil {
		return nothing
	}
	m.condemn()
	cluster, id, restart := m.clusterID(), m.member.id, down(m, m.PowerOff)
	for _, part := range []string{"raft", pick(i.dice, "raft", "state")} {
		if err := os.RemoveAll(m.path("data/" + part)); err != nil {
			panic(err)
		}
	}
	m.Disk.Sync()
	m.excuse(func(err error) bool { return m.member != nil && m.member.id == id && errors.Is(err, daemon.ErrConfig) })
	allowRepairs := m.withoutRepairs()
	restart()
	i.begin(m, func(j *job) {
		j.until("the member refuses to start", func() error {
			if j.refused == nil {
				return errors.New("it has not")
			}
			return nil
		})
		allowRepairs()
		j.replace(cluster)
	})
	return nothing
}

// removeSeveral removes the leader and another member at almost the same time, in any order.
// Slow disks and late calls make the removals overlap. The other member has the slowest
// disk, so that the leader prefers a successor that stays.
func removeSeveral(i *injection) func() {
	c, heal := i.cluster, nothing
	targets := []*machine{c.resolve(follower, i.dice), c.resolve(leader, i.dice)}
	if slow := i.duration(2*time.Millisecond, 10*time.Millisecond); !i.oneIn(8) {
		heal = together(i.holdDeposed(), i.stall(targets[0], host.DiskFault{Slow: 3 * slow}),
			each(allBut(c.members(), targets[0]), func(m *machine) func() { return i.stall(m, host.DiskFault{Slow: slow}) }))
	}
	if i.oneIn(8) {
		slices.Reverse(targets)
	}
	for n, m := range targets {
		next := *i
		next.machine, next.seed = m, i.Uint64()
		next.removeMember(n > 0 && !i.oneIn(3))
		c.await(trigger{event: proposes, count: 1, delay: i.duration(10*time.Microsecond, 5*time.Millisecond)}, after(c.plan.timeout/4))
	}
	return heal
}

func removeMember(i *injection) func() {
	i.removeMember(i.oneIn(4))
	return nothing
}

// removeMember removes a member that may be running, and may crash meanwhile. Cleat has to
// refuse that as long as it would take the quorum, unless a fault is hidden from it.
func (i *injection) removeMember(crashes bool) {
	c := i.cluster
	hidden := slices.ContainsFunc(c.members(), func(m *machine) bool { return m.fleet.job != nil && m.fleet.job.latent })
	m := i.victim(func(m *machine) bool {
		return m.expendable() || !hidden && slices.ContainsFunc(c.intactBut(m), func(o *machine) bool { return o.role == voter && o.fleet.job == nil })
	})
	if m == nil {
		return
	}
	m.condemn()
	cluster := m.clusterID()
	i.begin(m, func(j *job) {
		disarm := nothing
		if crashes {
			disarm = j.interruptRemoval()
		}
		j.remove()
		j.awaitDismissal()
		disarm()
		if j.oneIn(2) && !j.needsInvitation() {
			j.rejoin(cluster)
			return
		}
		j.replace(cluster)
	})
}

// promote gives a permanent learner a vote.
func promote(i *injection) func() {
	m := i.victim(func(m *machine) bool { return m.role == learner })
	if m == nil {
		return nothing
	}
	m.role = voter
	id := m.member.id
	i.begin(m, func(j *job) {
		j.until("the learner is promoted", func() error {
			_, err := j.cluster.ask(j.dice, "member", "promote", fmt.Sprintf("%x", id))
			if says(err, "in sync with leader") {
				return err
			}
			return unlessSays(err, "can only promote a learner") // an earlier attempt has succeeded
		})
		j.awaitHealth(m.clusterID())
		j.cluster.reach(statePromoted)
	})
	return nothing
}

// unlessSays returns nil in place of an error with the text.
func unlessSays(err error, text string) error {
	if says(err, text) {
		return nil
	}
	return err
}

func says(err error, text string) bool { return err != nil && strings.Contains(err.Error(), text) }

// condemn gives up the machine's member. From now on it may be removed.
func (m *machine) condemn() {
	id := m.member.id
	m.logf("member %x is condemned", id)
	m.fleet.condemned, m.fleet.moved = id, true
	m.fleet.upgraded = true // the format may rise without it
	m.cluster.beginRemoval(id)
	m.excuse(func(err error) bool { // for good: no ID is used again
		removed := says(err, fmt.Sprintf("member %016x was removed", id)) || says(err, fmt.Sprintf("member %x was removed", id))
		if removed {
			m.cluster.checkRemoved(id)
		}
		return removed
	})
}

// wipe empties the data directory.
func (m *machine) wipe() {
	m.logf("the data directory is emptied")
	m.PowerOff()
	if err := os.RemoveAll(m.path("data")); err != nil {
		panic(err)
	}
	m.Disk.Sync()
	m.mayCreate = false
	m.member, m.cluster.fleet.wiped = nil, append(m.cluster.fleet.wiped, m.fleet.condemned)
}

// remove removes the condemned member. An attempt that fails may have succeeded.
func (j *job) remove() {
	if j.running() != nil && j.ready && !j.intact() && j.oneIn(3) {
		if _, err := j.command("member", "leave"); err == nil {
			return
		}
	}
	j.until("the member is removed", func() error {
		_, err := j.cluster.ask(j.dice, "member", "remove", fmt.Sprintf("%x", j.fleet.condemned))
		return unlessSays(err, "member not found")
	})
}

// awaitDismissal waits until the removed member has learned of it.
func (j *job) awaitDismissal() {
	j.until("the removed member exits", func() error {
		if says(j.refused, "the cluster refuses this member") { // it has asked to be added, and has noted nothing
			j.start()
		} else if says(j.refused, "was removed") {
			return nil
		}
		j.followAddresses()
		return errors.New("it has not")
	})
}

// replace gives the machine an empty disk and a new member: by the cluster token, which
// removes the former member, or by an invitation after its removal.
func (j *job) replace(cluster uint64) {
	release := j.hold()
	j.wipe()
	j.latent, j.fleet.asksFirst = false, pick(j.dice, j.machine, nil)
	delete(j.settings, "on-removal")
	if j.oneIn(3) && !j.cluster.awaits(joins) { // a fault that waits for the join would miss it
		j.bootEmpty()
	}
	defer j.interruptJoin()()
	if !j.oneIn(3) && !j.needsInvitation() {
		j.useClusterToken()
		j.cluster.emit(j.machine, joins)
		release()
		j.awaitHealth(cluster)
		j.cluster.reach(stateReplacedByToken)
		return
	}
	j.remove()
	if j.oneIn(4) && j.cluster.mayAddLearner() {
		j.role = learner
	}
	j.useInvitation()
	j.cluster.emit(j.machine, joins)
	release()
	j.awaitHealth(cluster)
	j.cluster.reach(stateInvited)
}

// needsInvitation is mostly true if a fault waits for the join. A machine with the cluster
// token retries at once after any refusal, and an invited one must tell which need the operator.
func (j *job) needsInvitation() bool { return j.cluster.awaits(joins) && !j.oneIn(8) }

// mayAddLearner keeps enough voters for later faults. Old formats allow only one learner.
func (c *cluster) mayAddLearner() bool {
	return c.plan.oldFormat == 0 && len(slices.DeleteFunc(c.members(), func(m *machine) bool { return m.role != voter })) > 3
}

func (j *job) useClusterToken() {
	j.role = voter
	delete(j.settings, "token-file")
	j.settings["join"], j.settings["cluster-token-file"] = j.joinList(), clusterTokenFile
}

func (j *job) useInvitation() {
	args := []string{"invite"}
	if j.role == learner {
		args = append(args, "--learner")
	}
	j.until("there is an invitation", func() error {
		output, err := j.cluster.ask(j.dice, args...)
		if err == nil {
			j.Disk.WriteFile("token", tokenPattern.FindString(output))
		}
		return err
	})
	j.settings["join"], j.settings["token-file"] = j.joinList(), j.path("token")
}

// awaitHealth waits until the machine has an intact member of the cluster that serves
// reads and has its role.
func (j *job) awaitHealth(cluster uint64) {
	j.until("the new member is healthy", func() error {
		if !j.intact() || j.running() == nil {
			j.followAddresses()
			return fmt.Errorf("it has not started: %v", j.refused)
		}
		if j.clusterID() != cluster {
			j.cluster.failf(ruleReturns, "%s is in cluster %x; want %x", j.machine, j.clusterID(), cluster)
		}
		if len(j.member.voters()) == 0 {
			j.followAddresses()
		}
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		return j.cluster.awaitHealth(ctx, []*machine{j.machine})
	})
}

// rejoin starts a removed member again with on-removal = "rejoin".
func (j *job) rejoin(cluster uint64) {
	old := j.fleet.condemned
	defer delete(j.settings, "on-removal")
	j.useClusterToken()
	j.settings["on-removal"] = "rejoin"
	defer j.interruptJoin()()
	j.fleet.former = old
	if j.oneIn(2) { // it also asks the members that it knew
		j.settings["join"] = j.address(peerPort)
	}
	j.cluster.emit(j.machine, joins)
	j.start()
	defer j.recoverKept()()
	for end := time.Now().Add(2 * time.Second); !j.intact() && time.Now().Before(end); {
		time.Sleep(50 * time.Millisecond)
	}
	j.awaitHealth(cluster)
	j.settings["join"] = j.joinList()
	time.Sleep(2 * j.cluster.plan.timeout) // on the simulated clock
	if !j.holdsData(old) {
		j.cluster.reach(stateRejoined)
	}
}

// noteStart is called when a member has opened its log. One that has rejoined has none of
// the cluster's history at its first start.
func (m *machine) noteStart() {
	m.fleet.starts++
	if old := m.fleet.former; old != 0 && m.intact() {
		m.fleet.former = 0
		if !m.holdsData(old) {
			m.cluster.failf(ruleKept, "%s has deleted the data of member %x", m, old)
		}
	}
}

// checkKept requires that each kept directory says whose data it has, as a recovery needs.
func (m *machine) checkKept() {
	kept, _ := filepath.Glob(m.path("data/kept/*")) // the pattern is valid
	for _, dir := range kept {
		if _, err := os.Stat(filepath.Join(dir, "member.json")); err != nil && filepath.Ext(dir) != ".deleting" {
			m.cluster.failf(ruleKeptWhole, "%s: %v", m, err)
		}
	}
}

// holdsData reports whether the data directory, or one that it keeps, belongs to a member.
func (m *machine) holdsData(id uint64) bool {
	kept, _ := filepath.Glob(m.path("data/kept*/*/member.json")) // the pattern is valid
	return slices.ContainsFunc(append(kept, m.path("data/member.json"), m.path("data/kept.new/member.json")), func(path string) bool {
		text, _ := os.ReadFile(path) // it may be missing
		return strings.Contains(string(text), fmt.Sprintf("%x", id))
	})
}
