// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"time"
)

// Some runs have small disks, or a quota. In each episode a client writes bulk data, and
// another program takes the free space of some members, which is cheaper than filling it
// (space_pressure.go). Then the operator inspects the cluster, deletes and compacts
// (space_operator.go). The members' writes are checked all the time (space_disk.go,
// space_room.go, space_store.go).

const (
	ruleOwnWrites    = "cleat's own writes never fill a disk"
	ruleMargin       = "Pebble compactions and preallocations leave a margin"
	ruleNoRoom       = "a member refuses entries and deletes that do not fit"
	ruleMergesFit    = "a Pebble compaction fits into the reserve"
	ruleStarts       = "a member starts on a full disk"
	ruleBallast      = "a member above its reserve has its ballast"
	ruleKeepsQuorum  = "a full disk never takes the quorum"
	ruleShortMember  = "a member below its reserve truncates its log and does not lead"
	ruleSmallDeletes = "small deletes pass after a compaction"
	ruleAwaitsMerges = "near the reserve, a history compaction waits for Pebble"
	ruleFrees        = "deleting and compacting free space, and let writes resume"
	ruleRejoinFits   = "a rejoin needs space for both copies"
	ruleManifestSize = "the manifest does not grow with the number of flushes"
	ruleQuota        = "the data stays within the quota"
	ruleSize         = "a member reports the size of its files"

	stateStalled       = "a member refuses entries for lack of space"
	stateMergeCanceled = "a Pebble compaction does not fit"
	stateFullStart     = "a member starts on a full disk"
	stateFullExit      = "another program fills a disk, and the member exits"
	stateNoRejoin      = "a rejoin is refused for lack of space"
	stateWritesBack    = "deleting and compacting let writes resume"
)

var spaceStates = []string{stateStalled, stateMergeCanceled, stateFullStart, stateFullExit, stateNoRejoin, stateWritesBack}

const (
	// spaceScale is how much smaller than the least default a reserve is. With less, the
	// steps in which a member checks its disk, 256 KiB each, would not fit into their margins.
	spaceScale   = 64
	smallReserve = 256 << 20 / spaceScale
	// smallTable is to smallReserve as a table is to the default reserve.
	smallTable = smallReserve / 32
	// spareRoom is more than a run writes.
	spareRoom = 48 << 20
	// safeRoom holds what a member writes between two checks of its disk.
	safeRoom = 1280 << 10
	// fillRate takes a twentieth of the reserve between two checks of the disk.
	fillRate = 2 << 20
	// quotaSlack is what members admit until the alarm is raised.
	quotaSlack = 1 << 20
)

// space is the part of a plan about disk space. The zero value limits nothing.
type space struct {
	data           dataShape
	reserve, quota int       // one is zero
	harsh          bool      // other programs take a part of the reserve
	coarse         bool      // tables and blob files are too large for the reserve
	idles          bool      // the first squeeze comes before the clients (space_idle.go)
	squeezes       []squeeze // by episode
}

type dataShape string

const (
	largeValues dataShape = "large values" // in blob files
	smallValues dataShape = "small values" // in tables
	longKeys    dataShape = "long keys"    // deletes write much
)

// squeeze is how another program takes the space of some members in an episode.
type squeeze struct {
	victims role
	leaves  level
	absent  bool // they are down while the client writes
	lags    bool // meanwhile another voter catches up on a slow link
	rejoins bool // afterwards one needs a checkpoint, is removed, and joins again
}

const (
	aMajority  role = "a majority"
	allMembers role = "all members"
)

type level string

const (
	aboveReserve level = "more than the reserve" // from the start, so that writes reach it
	someRoom     level = "a part of the reserve" // after the writes
	noRoom       level = "nothing"
)

func (s space) tight() bool { return s.data != "" }

func (s space) String() string {
	if !s.tight() {
		return ""
	}
	return fmt.Sprintf("%s, reserve %d, quota %d, coarse %t, squeezes %v, ", s.data, s.reserve, s.quota, s.coarse, s.squeezes)
}

func (s space) configure(settings map[string]string) {
	if s.reserve > 0 {
		settings["reserve-bytes"] = fmt.Sprint(s.reserve)
	}
	settings["quota-backend-bytes"] = fmt.Sprint(s.quota)
}

// margin is what Pebble compactions and entries leave: a quarter of the ballast.
func (s space) margin() int64 { return int64(s.reserve / 8) }

// drawSpace gives some mixed runs little space.
func (p *plan) drawSpace() {
	d := newDice(p.seed, 40)
	s := space{data: pick(d, largeValues, largeValues, longKeys)}
	if p.wants("long keys") {
		s.data = longKeys
	}
	switch n := d.IntN(40); {
	case p.wants("quota"), n == 0 && !p.wantsAny():
		s = space{data: largeValues, quota: d.bytes(2<<20, 4<<20)}
	case p.wants("small disks"), n <= 4 && !p.wantsAny():
		s.harsh = d.oneIn(2)
	default:
		return
	}
	p.voters, p.learners = min(p.voters, pick(d, 3, 3, 5)), min(p.learners, d.IntN(2)) // each one costs much here
	p.limitTo(s, d)
}

// limitTo changes the sizes and the kinds of faults of a run with little space.
func (p *plan) limitTo(s space, d dice) {
	switch {
	case s.quota > 0:
	case s.harsh && p.voters+p.learners > 1: // a follower's overdraft must fit into its margin
		s.reserve = 4 * smallReserve
	case s.data == longKeys, s.coarse: // a share must hold cleatctl's least delete, and a margin three large writes
		s.reserve = 2 * smallReserve
	default:
		s.reserve = smallReserve
	}
	p.space = s
	p.drawSqueezes(d)
	p.logStore = "wal"                    // bolt's file never shrinks
	p.oldFormat, p.certificateLife = 0, 0 // a member that refuses entries cannot upgrade or renew
	p.sizes.table, p.sizes.memtable = smallTable, 2*smallTable
	p.sizes.segment, p.sizes.snapshot = d.bytes(128<<10, 1<<20), d.bytes(128<<10, 512<<10)
	p.sizes.trailing = deal(p, 2, p.sizes.trailing, 64<<20, 64<<20, p.sizes.trailing, 64<<20)
	if s.harsh && p.voters == 1 { // a new segment takes most of the room, and is often made beside a truncation
		p.sizes.trailing = pick(d, 64, 64, 64, p.sizes.trailing)
		p.sizes.segment, p.sizes.snapshot = d.bytes(800<<10, 1<<20), pick(d, 48<<10, 48<<10, 128<<10)
	}
	if s.coarse {
		p.sizes.table, p.sizes.memtable, p.sizes.snapshot = 16<<20, 16<<20, 8<<20
	}
	// Copies of the data need more space than these disks have.
	plain := slices.Concat(processFaults, networkFaults, diskFaults)
	p.kinds = slices.DeleteFunc(p.kinds, func(k *kind) bool { return !slices.Contains(plain, k) })
	p.kinds = append(p.kinds, pick(d, processFaults[:3]...))
	if s.harsh {
		p.kinds = append(p.kinds, foreignProgram, foreignProgram)
	}
}

func (p *plan) drawSqueezes(d dice) {
	s := &p.space
	var deck []squeeze
	add := func(l level, victims ...role) {
		for _, v := range victims {
			deck = append(deck, squeeze{victims: v, leaves: l})
		}
	}
	switch sole := p.voters+p.learners == 1; {
	case s.quota > 0, sole && !s.harsh:
		add(aboveReserve, allMembers)
	case sole:
		add(someRoom, allMembers, allMembers)
		if s.data == largeValues && !s.coarse {
			add(noRoom, allMembers)
		}
	case s.data == longKeys && !p.wants("long keys"): // a known limit: docs/internals/simulation.md
		add(aboveReserve, pick(d, allMembers, aMajority))
	case s.harsh:
		add(someRoom, pick(d, follower, follower, follower, leader))
		if d.oneIn(2) {
			add(pick(d, someRoom, noRoom), pick(d, leader, aMajority, allMembers))
		}
	default:
		v := pick(d, leader, leader, leader, pick(d, leader, aMajority, allMembers))
		deck = []squeeze{{victims: v, leaves: aboveReserve, rejoins: v == leader}, {victims: follower, leaves: aboveReserve, absent: true}}
		if p.voters == 3 && (d.oneIn(2) || p.wants("lag")) {
			deck = []squeeze{{victims: pick(d, leader, follower), leaves: aboveReserve, lags: true}}
		}
	}
	s.squeezes = shuffled(d, deck)
}

// fitEpisodesToSpace makes the faults meet full disks. A member may refuse what does not
// fit, even if a bare majority needs it, or a client.
func (p *plan) fitEpisodesToSpace() {
	if !p.space.tight() {
		return
	}
	p.episodes = p.episodes[:min(len(p.episodes), len(p.space.squeezes))]
	for i := range p.episodes {
		e := &p.episodes[i]
		e.bareMajority, e.calm, e.length = false, 0, 3*time.Second
		for j := range e.faults {
			e.faults[j].begins = time.Duration(e.faults[j].seed % uint64(e.length))
		}
	}
}

func (p *plan) has(name string) bool {
	return slices.ContainsFunc(p.kinds, func(k *kind) bool { return k.name == name })
}
