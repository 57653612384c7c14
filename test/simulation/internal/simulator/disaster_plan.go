// SPDX-License-Identifier: Apache-2.0

package main

import (
	"hash/crc32"
	"slices"
)

// disasterKind ends a history, and leaves a healthy cluster.
type disasterKind struct {
	name   string
	weight uint64  // its cards in the deck
	shapes []shape // of the clusters that it is about; it accepts any other, too
	play   func(*aftermath)
}

type shape struct{ voters, learners int }

var disasterKinds = []*disasterKind{
	{"lost majority", 4, []shape{{3, 0}, {3, 1}, {3, 1}, {2, 1}, {1, 2}, {5, 0}}, (*aftermath).recoverMinority},
	{"stalled majority", 2, []shape{{3, 0}, {3, 0}, {2, 0}}, (*aftermath).recoverFromStall},
	{"removed survivor", 3, []shape{{3, 1}, {1, 2}, {1, 2}}, (*aftermath).recoverRemoved},
	{"restore", 3, []shape{{2, 0}, {3, 0}}, (*aftermath).restoreBackup},
	{"restore of a chain", 1, []shape{{1, 0}, {2, 0}}, (*aftermath).restoreChain},
	{"second restore", 1, []shape{{1, 0}, {2, 0}}, (*aftermath).restoreTwice},
	{"old images", 1, nil, (*aftermath).returnFromImages},
	{"salvage", 2, []shape{{1, 0}, {2, 0}}, (*aftermath).salvage},
	{"second site", 3, []shape{{1, 0}, {3, 0}}, (*aftermath).moveToSecondSite},
}

// disaster is one of a run.
type disaster struct {
	*disasterKind
	turn  uint64 // how many of its kind were dealt before, in all runs
	shape shape  // that the operator gives the cluster before it
}

func (p *plan) wantsDisaster() bool {
	return slices.ContainsFunc(disasterKinds, func(k *disasterKind) bool { return p.wants(k.name) })
}

func (p *plan) drawDisasters() {
	d := newDice(p.seed, 71)
	p.dealDisasters(d.Uint64N(1<<32), pick[uint64](d, 1, 1, 2, 3))
}

// dealDisasters takes some cards from an endless series of shuffled decks.
func (p *plan) dealDisasters(first, count uint64) {
	var deck []disaster
	for _, k := range disasterKinds {
		for turn := range k.weight {
			if p.wants(k.name) || !p.wantsDisaster() {
				deck = append(deck, disaster{disasterKind: k, turn: turn})
			}
		}
	}
	p.disasters = make([]disaster, count)
	next := shape{3, 0}
	for i := range slices.Backward(p.disasters) {
		card := first + uint64(i)
		d := deal(&plan{round: card}, 71, deck...)
		d.turn += card / uint64(len(deck)) * d.weight
		if d.shapes != nil { // otherwise it keeps the members
			next = vary(d, "shape", d.shapes...)
		}
		d.shape = next
		p.disasters[i] = d
	}
}

// vary deals a choice: consecutive disasters of a kind get each one in turn.
func vary[T any](d disaster, choice string, deck ...T) T {
	return deal(&plan{round: d.turn}, uint64(crc32.ChecksumIEEE([]byte(d.name+choice))), deck...)
}

// has reports whether the disaster has a feature that so many of its kind have.
func (d disaster) has(feature string, so, of int) bool {
	return vary(d, feature, slices.Concat(slices.Repeat([]bool{true}, so), make([]bool, of-so))...)
}
