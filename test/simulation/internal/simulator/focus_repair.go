// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

var majorityRotFault = &kind{"rot of a majority", 0, rotMajority}

// focusOnRepair corrupts a minority beside elections, other faults and other repairs, and at
// last a majority. The scrub and the corruption check run all the time.
func focusOnRepair(p *plan, d dice) {
	p.voters, p.learners, p.agents, p.idleness = deal(p, 0, 3, 3, 5), deal(p, 1, 0, 0, 0, 1), 0, 30
	p.timeout = d.duration(300*time.Millisecond, 500*time.Millisecond).Round(time.Millisecond)
	p.sizes.memtable, p.repairsPerDay = d.bytes(40<<10, 96<<10), deal(p, 2, 100, 100, 100, 1)
	p.tuning = tuning{diskPoll: 5 * time.Second, hashInterval: 2 * time.Second}
	p.kinds = []*kind{repairFault, majorityRotFault}
	ordinary := slices.Concat(processFaults, processFaults, networkFaults, messageFaults, diskFaults)
	election := &kind{"loss of the leader", 0, func(i *injection) func() { return down(i.machine, pick(i.dice, i.machine.kill, i.machine.PowerOff)) }}
	step := func() trigger {
		return trigger{event: pick(d, scrubFinds, startsRepair, startsRepair, configures, configures, admits, admitted, receives), count: 1, delay: d.duration(10*time.Microsecond, 50*time.Millisecond)}
	}
	var e episode
	add := func(k *kind, t trigger, target role) {
		p.faults++
		e.faults = append(e.faults, fault{
			number: p.faults, kind: k, trigger: t, lasts: d.duration(p.timeout/4, 6*p.timeout), target: target, size: d.Float64(), seed: d.Uint64(),
		})
	}
	for range 2 {
		e = episode{length: d.duration(4*time.Second, 8*time.Second), bareMajority: d.oneIn(8)}
		add(repairFault, trigger{}, pick(d, leader, follower))
		add(repairFault, step(), pick(d, leader, follower))
		if !d.oneIn(3) {
			add(election, step(), leader)
		}
		for range d.IntN(4) {
			add(pick(d, ordinary...), step(), pick(d, source, leader, anyone))
		}
		p.episodes = append(p.episodes, e)
	}
	e = episode{length: time.Millisecond}
	add(majorityRotFault, trigger{}, leader)
	p.episodes = append(p.episodes, e)
}

// rotMajority breaks different files on a majority of the voters, at once or one during the
// repair of another. If the cluster does not recover, the files become intact again. It must
// then have all of its data, so it has destroyed nothing while it could not decide.
func rotMajority(i *injection) func() {
	c := i.cluster
	voters := slices.DeleteFunc(shuffled(i.dice, c.members()), func(m *machine) bool { return m.role != voter })
	victims, cluster := voters[:min(len(voters), len(voters)/2+1+i.IntN(2))], voters[0].clusterID()
	staggered, undo := i.oneIn(2), map[*machine]func(){}
	for _, m := range victims {
		m.expectRepair()
		undo[m] = m.rotReversibly(i.dice, staggered && i.oneIn(2))
		if staggered {
			c.await(trigger{event: pick(i.dice, scrubFinds, configures, admits, installed, installed), count: 1}, after(5*time.Second))
		}
	}
	healthy := func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		defer cancel()
		return c.awaitHealth(ctx, c.members()) == nil
	}
	// A compaction may have dropped a corrupt table without reading it.
	settled := func() bool {
		return !slices.ContainsFunc(victims, func(m *machine) bool {
			return !m.intact() && (m.fleet.corruption.noticed == 0 || m.fleet.corruption.findings > 0)
		}) && healthy()
	}
	if i.machine.awaitAny(12*time.Second, settled) {
		c.reach(stateMajorityRecovers)
	} else {
		defer c.reach(stateMajorityStops)
	}
	each(victims, func(m *machine) func() {
		if m.intact() {
			return nothing
		}
		defer m.undoRot(undo[m])
		return down(m, m.kill)
	})()
	for _, m := range victims {
		m.beginJob(newDice(i.Uint64(), 1), func(j *job) {
			j.until("the member is intact again, or replaced", func() error {
				if j.intact() || !j.hasRepairToken() && j.isCorrupted() {
					return nil
				}
				return errors.New("it has a token")
			})
			if !j.intact() {
				j.fleet.condemned, j.fleet.former, j.fleet.corruption.active = 0, 0, false
				return
			}
			j.awaitRepair(cluster)
		})
	}
	return nothing
}

// rotReversibly takes the log away, or flips a bit in the largest table.
func (m *machine) rotReversibly(d dice, losesLog bool) (undo func()) {
	var table string
	store := readFiles(m.path("data/state"))
	for name, content := range store {
		if larger := len(content) - len(store[table]); strings.HasSuffix(name, ".sst") && (larger > 0 || larger == 0 && name < table) {
			table = name
		}
	}
	if !losesLog && table != "" {
		m.logf("a bit flips in %s", table)
		undo = m.Disk.RotWithin(store[table], func(path string) bool { return path == "data/state/"+table })
		if undo != nil {
			return undo
		}
	}
	defer m.hold()()
	m.end(pick(d, byKill, byPowerLoss))
	m.Disk.Sync()
	intact := readFiles(m.path("data"))
	m.fleet.corruption.unproven = true
	m.removeData([]string{"raft"})
	return func() {
		for path, content := range readFiles(m.path("data")) { // the notes of its repair stay
			if !strings.HasPrefix(path, "state") && !strings.HasPrefix(path, "raft") {
				intact[path] = content
			}
		}
		m.fleet.corruption.unproven = m.hasRepairToken() && m.has("data/removed")
		m.writeData(intact)
	}
}

// undoRot makes the files of a stopped member intact, and deletes its records of the corruption.
func (m *machine) undoRot(undo func()) {
	if !m.isCorrupted() || m.has("data/kept.new") {
		return
	}
	m.logf("the files are intact again")
	undo()
	records := []string{"state/CORRUPT"}
	if !m.hasRepairToken() {
		records = append(records, "repair")
	}
	m.removeData(records)
}
