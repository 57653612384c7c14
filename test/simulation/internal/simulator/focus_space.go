// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// focusOnSpace squeezes disks in every episode. A run costs its bytes times its members,
// so most runs have a sole member.
func focusOnSpace(p *plan, d dice) {
	type variant struct {
		voters int
		space
	}
	values := variant{1, space{data: largeValues, harsh: true}}
	coarseValues := variant{1, space{data: largeValues, harsh: true, coarse: true}}
	coarseKeys := variant{1, space{data: longKeys, harsh: true, coarse: true}}
	three := variant{3, space{data: largeValues}}
	rare := pick(d, variant{1, space{data: longKeys}}, variant{3, space{data: longKeys, harsh: d.oneIn(2)}},
		variant{pick(d, 1, 3), space{data: largeValues, quota: d.bytes(2<<20, 4<<20)}})
	cycle := []variant{ // not shuffled, so that any twelve consecutive runs have all
		three, values, coarseValues, {1, space{data: longKeys, harsh: true}},
		three, coarseKeys, {1, space{data: smallValues}}, {3, space{data: largeValues, harsh: true}},
		three, values, coarseValues, pick(d, coarseKeys, rare, rare),
	}
	v := cycle[p.round%uint64(len(cycle))]
	if p.wants("long keys") {
		v = variant{3, space{data: longKeys, harsh: d.oneIn(2)}}
	}
	if p.wants("lag") {
		v = three
	}
	p.voters, p.learners, p.agents, p.idleness = v.voters, 0, 0, 10
	p.timeout = min(p.timeout, 400*time.Millisecond)
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, diskFaults))
	v.idles = v.quota == 0 && (v.voters == 1 || !v.harsh) && !d.oneIn(3)
	p.limitTo(v.space, d)
	if v.voters > 1 && !v.harsh { // an absent member gets its backlog; missTruncation makes one need a checkpoint
		p.sizes.trailing, p.sizes.segment = 64<<20, d.bytes(128<<10, 512<<10)
	}
	p.drawTuning()
	p.drawEpisodes(d, len(p.space.squeezes))
	p.fitEpisodesToSpace()
	for i := range p.episodes { // most faults excuse a member
		e := &p.episodes[i]
		e.faults = e.faults[:min(len(e.faults), pick(d, 0, 0, 1, 3))]
	}
}
