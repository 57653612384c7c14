// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// fault is a kind of fault with its random parameters. They do not depend on
// the state of the cluster.
type fault struct {
	nemesis     *nemesis
	member      int // ignored if atLeader
	atLeader    bool
	otherMember int
	percent     int
	shift       time.Duration
	duration    time.Duration // minimum
	stormSeed   uint64
}

// schedule chooses faults by its seed alone. Each kind comes once before any
// repeats, sometimes with another: a combinable one, or any if a majority of
// five members stays up.
type schedule struct {
	rng     *rand.Rand
	members int
	deck    []*nemesis
}

func newSchedule(members int) *schedule { return &schedule{rng: newRand(1), members: members} }

// nextRound returns the faults that are active together.
func (s *schedule) nextRound() []fault {
	if len(s.deck) == 0 {
		s.deck = enabledNemeses()
		s.rng.Shuffle(len(s.deck), func(i, j int) { s.deck[i], s.deck[j] = s.deck[j], s.deck[i] })
	}
	first := s.deck[0]
	s.deck = s.deck[1:]
	faults := []fault{s.newFault(first)}
	if s.rng.IntN(3) != 0 || first.exclusive || first.combinable || *nemesisNames != "" {
		return faults
	}
	var onTop []*nemesis
	for _, n := range nemeses() {
		if n.combinable || s.members > 4 && !n.losesQuorum && !n.exclusive && n.name != first.name {
			onTop = append(onTop, n)
		}
	}
	top := s.newFault(onTop[s.rng.IntN(len(onTop))])
	// With a larger shift the member rejects certificates, which would make it
	// unavailable.
	top.shift /= 15
	top.atLeader = false // there may be no leader
	return append(faults, top)
}

// enabledNemeses returns the kinds of fault that -only allows.
func enabledNemeses() []*nemesis {
	return slices.DeleteFunc(nemeses(), func(n *nemesis) bool {
		return *nemesisNames != "" && !slices.Contains(strings.Split(*nemesisNames, ","), n.name)
	})
}

func (s *schedule) newFault(n *nemesis) fault {
	member := s.rng.IntN(s.members)
	return fault{
		nemesis:     n,
		member:      member,
		atLeader:    s.rng.IntN(2) == 0,
		otherMember: (member + 1 + s.rng.IntN(s.members-1)) % s.members,
		percent:     10 + s.rng.IntN(21),
		shift:       time.Duration(1+s.rng.IntN(3600)) * time.Second,
		duration:    time.Second + time.Duration(s.rng.Int64N(int64(4*time.Second))),
		stormSeed:   s.rng.Uint64(),
	}
}

func (f fault) String() string {
	text := fmt.Sprint(f.nemesis.name, " at member ", f.member+1)
	if f.atLeader {
		text = f.nemesis.name + " at the leader"
	}
	if f.nemesis.describe != nil {
		text += ", " + f.nemesis.describe(f)
	}
	return fmt.Sprintf("%s, for %v", text, f.duration.Round(time.Millisecond))
}

// Parameters of a fault as text.
func percent(f fault) string { return fmt.Sprint(f.percent, " %") }
func shift(f fault) string   { return f.shift.Round(time.Second).String() }
func second(f fault) string  { return fmt.Sprint("with ", f.otherMember+1) }

func TestSchedule_FollowsFromItsSeed(t *testing.T) {
	one, other := newSchedule(3), newSchedule(3)
	for n := range 100 {
		if a, b := fmt.Sprint(one.nextRound()), fmt.Sprint(other.nextRound()); a != b {
			t.Fatalf("round %d differs: %s and %s", n, a, b)
		}
	}
}
