// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// The kinds that work on one member's files. They take as long as their steps need. Only a
// crash loop tolerates all other faults.
var (
	crashLoopFault = &kind{"crash loop", 0.7, crashLoop}
	storageFaults  = []*kind{crashLoopFault}

	corruptionFault = &kind{"damage", 0, corruptFiles}
	oldEntryFault   = &kind{"rot of an old entry", 0, rotOldEntry}
	failoverFault   = &kind{"failovers to slow disks", 0, failOverToSlowDisks}
	slowFlushFault  = &kind{"slow flushes", 0, slowFlushes}
	startFault      = &kind{"failing starts", 0, failStarts}
	historyFault    = &kind{"interrupted history compaction", 0, interruptCompaction}
)

// focusOnStorage has few members with tiny files, and starts them a few dozen times. A
// single member is cheap, and nobody overwrites the end of its log.
func focusOnStorage(p *plan, d dice) {
	p.voters, p.learners, p.agents, p.idleness, p.drift = deal(p, 0, 3, 3, 1), 0, 0, 12, 0
	p.timeout, p.logStore = d.duration(300*time.Millisecond, 500*time.Millisecond).Round(time.Millisecond), deal(p, 1, "wal", "wal", "wal", "wal", "wal", "boltdb")
	p.sizes.segment, p.sizes.snapshot, p.sizes.trailing = d.bytes(8<<10, 48<<10), d.bytes(16<<10, 96<<10), deal(p, 2, 4<<20, 4<<20, 64)
	p.sizes.memtable, p.sizes.table = d.bytes(40<<10, 96<<10), d.bytes(32<<10, 96<<10)
	p.tuning = tuning{diskPoll: 5 * time.Second}
	p.repairsPerDay = 0 // its faults put files back, and require refusals
	p.kinds = []*kind{pick(d, networkFaults...), pick(d, diskFaults[:3]...)}
	if p.voters == 1 {
		p.addStorageEpisodes(d, crashLoopFault, crashLoopFault, crashLoopFault, historyFault, slowFlushFault, startFault)
		return
	}
	p.tuning.hashInterval = 1500 * time.Millisecond
	p.addStorageEpisodes(d, shuffled(d, []*kind{crashLoopFault, corruptionFault, oldEntryFault, failoverFault})...)
	if d.oneIn(2) {
		p.addStorageEpisodes(d, historyFault)
	}
	p.addStorageEpisodes(d, startFault)
}

// addStorageEpisodes adds an episode for each kind. A crash loop meets a few other faults.
func (p *plan) addStorageEpisodes(d dice, kinds ...*kind) {
	for _, k := range kinds {
		p.faults++
		e := episode{length: time.Millisecond, faults: []fault{{number: p.faults, kind: k, target: pick(d, leader, follower), size: 1, seed: d.Uint64()}}}
		if k == crashLoopFault && d.oneIn(3) {
			e.length = 4 * p.timeout
			for range 1 + d.IntN(3) {
				p.faults++
				e.faults = append(e.faults, p.drawFault(d, p.faults, e.length, 0.3))
			}
		}
		p.episodes = append(p.episodes, e)
	}
	p.kinds = slices.Concat(p.kinds, kinds)
}
