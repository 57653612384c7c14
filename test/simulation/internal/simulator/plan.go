// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// plan is all that a seed decides before the run: the cluster, its sizes and its faults.
// Each run has few kinds of faults, so that some runs have many of the kinds that a bug
// needs, and none of those that hide it (swarm testing).
type plan struct {
	seed                     uint64
	with                     []string
	focus                    *focus
	round                    uint64  // how many earlier seeds have this focus
	idleness                 float64 // multiplies the pauses of clients
	faults                   int     // drawn so far
	disasters                []disaster
	leftOut                  map[int]bool // numbers of faults
	voters, learners, agents int
	seats                    int           // the setting voters; zero: it is not set
	timeout                  time.Duration // of elections; the unit of all faults' times
	drift                    float64       // by how much a clock may be fast or slow
	oldFormat                uint32        // of the version with which members begin; zero: the newest
	certificateLife          time.Duration // of members; zero: the default
	repairsPerDay            int
	logStore                 string
	sizes                    sizes
	keepsLog                 bool // no member has a reason to truncate its log
	space                    space
	tuning                   tuning
	fleet                    fleetPlan
	features                 []feature
	kinds                    []*kind
	episodes                 []episode
}

// sizes are tiny, so that what a member does once an hour happens all the time.
type sizes struct {
	segment, snapshot, trailing, response, memtable, table, eventCache, recordCache, unapplied int
}

// episode is faults at about the same time, after which the cluster must recover.
type episode struct {
	outage       outage  // before it
	faults       []fault // in the order of their beginning
	length       time.Duration
	until        trigger                // for which a bare majority then waits, at most as long again
	bareMajority bool                   // only a majority is healed at first
	calm         time.Duration          // afterwards, in which everything must work
	drills       []func(*cluster, dice) // after the calm
}

// fault is one fault with its parameters. Which machines it hits depends on the run.
type fault struct {
	number  int // faults are left out by it
	kind    *kind
	begins  time.Duration // since the start of the episode
	trigger trigger       // for which it waits then
	lasts   time.Duration // at most until the end of the episode
	stays   bool          // instead, until the checks of the episode have passed
	target  role
	size    float64 // between 0 and 1; its meaning depends on the kind
	seed    uint64  // of its other choices
}

func (f fault) String() string {
	lasts := f.lasts.Round(time.Millisecond).String()
	if f.stays {
		lasts = "good"
	}
	return fmt.Sprintf("%d: after %s%s for %s: %s, %s, size %.2f",
		f.number, f.begins.Round(time.Millisecond), f.trigger, lasts, f.kind.name, f.target, f.size)
}

// role selects a machine when a fault begins.
type role string

const (
	anyone   role = "any member"
	leader   role = "the leader"
	follower role = "a follower"
	previous role = "the target of the previous fault"
	source   role = "the source of the event"
)

func (p *plan) String() string {
	var names []string
	for _, k := range p.kinds {
		names = append(names, k.name)
	}
	return fmt.Sprintf("focus %s, %d voters, %d learners, %d agents, election timeout %s, drift %.2f, old format %d, certificate life %s, %s, %+v, %s, %sfeatures %q, faults %q",
		p.focus.name, p.voters, p.learners, p.agents, p.timeout, p.drift, p.oldFormat, p.certificateLife, p.logStore, p.sizes, p.tuning, p.space, p.features, names)
}

// dice draws the choices of a plan.
type dice struct{ *rand.Rand }

func newDice(seed, stream uint64) dice { return dice{rand.New(rand.NewPCG(seed, stream))} }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

// bytes returns a size whose logarithm is uniform.
func (d dice) bytes(from, to int) int {
	return int(float64(from) * math.Pow(float64(to)/float64(from), d.Float64()))
}

// duration returns a duration whose logarithm is uniform.
func (d dice) duration(from, to time.Duration) time.Duration {
	return host.Between(from, to, d.Float64())
}

func pick[T any](d dice, from ...T) T { return from[d.IntN(len(from))] }

func shuffled[T any](d dice, all []T) []T {
	all = slices.Clone(all)
	d.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// wants reports whether the run must have a kind of fault or a feature, whatever its seed.
func (p *plan) wants(name string) bool { return slices.Contains(p.with, name) }

// wantsAny reports whether the run must have anything but a focus.
func (p *plan) wantsAny() bool {
	return slices.ContainsFunc(p.with, func(name string) bool { return name != "" && name != p.focus.name })
}

// variants are what a run can be told to have, beside a focus, features, faults and disasters.
var variants = []string{
	"automatic compaction", "corruption check", "forming", "lag", "lease checkpoints", "little memory", "long keys", "quota",
	"short certificates", "slow followers", "small disks", "tenants",
}

// checkWanted returns an error for a name that would have no effect on any plan.
func checkWanted(names []string) error {
	known := slices.Clone(variants)
	for _, f := range featureChances {
		known = append(known, string(f.feature))
	}
	for _, f := range turns {
		known = append(known, f.name)
	}
	for _, k := range kinds {
		known = append(known, k.name)
	}
	for _, k := range disasterKinds {
		known = append(known, k.name)
	}
	slices.Sort(known)
	for _, name := range names {
		if name != "" && !slices.Contains(known, name) {
			return fmt.Errorf("-with: %q is none of %q", name, slices.Compact(known))
		}
	}
	return nil
}

func drawPlan(seed uint64, with []string, leftOut map[int]bool) *plan {
	d := newDice(seed, 1)
	p := &plan{
		seed: seed, with: with, idleness: 1, repairsPerDay: 2, leftOut: leftOut, voters: pick(d, 3, 3, 3, pick(d, 3, 5), pick(d, 1, 2, 4, 5, 6, 7)), learners: pick(d, 0, 0, 0, 1, pick(d, 1, 2)), agents: pick(d, 0, 1, 1, 2),
		timeout: d.duration(200*time.Millisecond, time.Second).Round(time.Millisecond), drift: pick(d, 0, 0, 0.01, 0.1, 0.3),
		logStore: pick(d, "wal", "wal", "wal", "wal", "boltdb"),
		sizes: sizes{
			segment: d.bytes(8<<10, 256<<10), snapshot: d.bytes(2<<10, 256<<10), trailing: d.bytes(64, 256<<10), response: d.bytes(16<<10, 4<<20),
			memtable: d.bytes(128<<10, 1<<20), table: d.bytes(128<<10, 2<<20), eventCache: d.bytes(1<<10, 1<<20), recordCache: d.bytes(16<<10, 1<<20),
		},
	}
	p.focus, p.round = chooseFocus(seed, with)
	p.focus.draw(p, d)
	p.drawFeatures()
	for i := range p.episodes {
		e := &p.episodes[i]
		e.faults = slices.DeleteFunc(e.faults, func(f fault) bool { return leftOut[f.number] })
		slices.SortStableFunc(e.faults, func(a, b fault) int { return int(a.begins - b.begins) })
	}
	return p
}

// leavesOneMember reports whether a repair may remove one of two members. The other one then keeps
// only a short log.
func (p *plan) leavesOneMember() bool {
	return p.voters+p.learners == 2 && slices.Contains(p.kinds, repairFault)
}

// drawKinds adds a few of some kinds of faults, and all that the run must have.
func (p *plan) drawKinds(d dice, among []*kind) {
	for before := len(p.kinds); len(p.kinds) < before+2; {
		share := pick(d, 0.1, 0.2, 0.4)
		for _, k := range kinds {
			if (d.Float64() < share*k.weight && slices.Contains(among, k) || p.wants(k.name)) && !slices.Contains(p.kinds, k) {
				p.kinds = append(p.kinds, k)
			}
		}
	}
}

// drawEpisodes adds episodes of the run's kinds of faults.
func (p *plan) drawEpisodes(d dice, count int) {
	most, triggered := pick(d, 3, 8, 8, 20), pick(d, 0, 0.3, 0.7)
	for range count {
		e := episode{length: d.duration(4*p.timeout, 30*p.timeout), bareMajority: d.oneIn(2)}
		if d.oneIn(6) {
			e.calm = d.duration(time.Second, 5*time.Second)
		}
		for range 1 + d.IntN(most) {
			p.faults++
			e.faults = append(e.faults, p.drawFault(d, p.faults, e.length, triggered))
		}
		p.episodes = append(p.episodes, e)
	}
}

func (p *plan) drawFault(d dice, number int, length time.Duration, triggered float64) fault {
	f := fault{
		number: number, kind: pick(d, p.kinds...), target: pick(d, anyone, leader, leader, follower, previous), size: d.Float64(), seed: d.Uint64(),
		begins: time.Duration(d.Float64() * d.Float64() * float64(length)), lasts: d.duration(p.timeout, 2*length),
	}
	f.stays = f.kind == blockedLogFault
	if d.oneIn(4) {
		f.lasts = d.duration(time.Millisecond, p.timeout)
	}
	if d.Float64() < triggered {
		f.trigger = trigger{event: pick(d, events...), count: pick(d, 1, 1, 1, 2, 3, 5), delay: d.duration(10*time.Microsecond, 20*time.Millisecond)}
		if d.oneIn(2) {
			f.trigger.delay = 0
		}
		if !d.oneIn(3) {
			f.target = source
		}
	}
	return f
}
