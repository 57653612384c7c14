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
	v := deal(p, 1,
		values, values, coarseValues, coarseValues, coarseKeys, coarseKeys,
		variant{1, space{data: longKeys, harsh: true}},
		variant{1, space{data: smallValues}},
		variant{3, space{data: largeValues}},
		variant{3, space{data: largeValues, harsh: true}},
		variant{3, space{data: largeValues, harsh: d.oneIn(2)}},
		pick(d, variant{1, space{data: longKeys}}, variant{3, space{data: longKeys, harsh: d.oneIn(2)}},
			variant{pick(d, 1, 3), space{data: largeValues, quota: d.bytes(2<<20, 4<<20)}}),
	)
	if p.wants("long keys") {
		v = variant{3, space{data: longKeys, harsh: d.oneIn(2)}}
	}
	p.voters, p.learners, p.agents, p.idleness = v.voters, 0, 0, 10
	p.timeout = min(p.timeout, 400*time.Millisecond)
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, diskFaults))
	p.limitTo(v.space, d)
	p.drawTuning()
	p.drawEpisodes(d, len(p.space.squeezes))
	p.fitEpisodesToSpace()
	for i := range p.episodes { // most faults excuse a member
		e := &p.episodes[i]
		e.faults = e.faults[:min(len(e.faults), pick(d, 0, 0, 1, 3))]
	}
}
