// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

// focus is the area on which a run spends its time. Seeds take turns, so that a short
// search is as even as a long one.
type focus struct {
	name string
	draw func(*plan, dice) // completes a plan that has a cluster and sizes
}

var (
	onFleet  = &focus{"fleet", focusOnFleet}
	onSpace  = &focus{"space", focusOnSpace}
	onRepair = &focus{"repair", focusOnRepair}
	onSeats  = &focus{"seats", focusOnSeats}
	areas    = []*focus{
		{"raft", focusOnRaft}, {"clients", focusOnClients}, {"watches", focusOnWatches}, {"storage", focusOnStorage},
		onFleet, {"disasters", focusOnDisasters}, onSpace, {"endurance", focusOnEndurance},
	}
	mixed = &focus{"mixed", mixAll}

	// Cheap runs get more turns, so that the areas get similar shares of the CPU time.
	turns = slices.Concat([]*focus{onFleet, mixed, onFleet}, areas, []*focus{onFleet, onSpace, onFleet, onRepair}, areas, []*focus{onFleet, onSeats})
)

// chooseFocus also returns how many smaller seeds have the same focus. A run that must
// have some kind or feature is mixed, unless it names its focus too.
func chooseFocus(seed uint64, with []string) (f *focus, round uint64) {
	for _, f := range turns {
		if slices.Contains(with, f.name) {
			return f, seed
		}
	}
	if with[0] != "" {
		return mixed, seed
	}
	cycle, turn := seed/uint64(len(turns)), int(seed%uint64(len(turns)))
	for i, other := range turns {
		if other == turns[turn] {
			round += cycle
			if i < turn {
				round++
			}
		}
	}
	return turns[turn], round
}

// deal picks as from a shuffled deck: consecutive runs of a focus get each choice once
// before any comes again. The stream keeps the decks of different choices apart.
func deal[T any](p *plan, stream uint64, deck ...T) T {
	size := uint64(len(deck))
	return shuffled(newDice(p.round/size, 1000+stream), deck)[p.round%size]
}

// mixAll lets any fault meet any other.
func mixAll(p *plan, d dice) {
	p.drawKinds(d, kinds)
	p.drawUpkeep()
	p.drawSpace()
	p.drawTuning()
	p.drawWatchBuffers()
	p.drawEpisodes(d, max(2, (9+d.IntN(12))/max(3, p.voters+p.learners))) // a large cluster costs more
	p.fitEpisodesToSpace()
	if d.oneIn(4) || p.wantsDisaster() {
		p.drawDisasters()
	}
}
