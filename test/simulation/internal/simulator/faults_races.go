// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// A request takes a millisecond, so a fault at a random time meets none. A race starts
// bursts of conflicting requests around each step of a fault:
//
//	slowdown     ├──────────────────────────────────────────────────────┤
//	separation          ├───────────────────────────────────────┤
//	new leader             │
//	bursts         here       everywhere      here      either
var raceFaults = []*kind{racesFault, stallsFault}

var (
	racesFault  = &kind{"races", 2, inRounds((*injection).race, time.Second)}
	stallsFault = &kind{"stalled requests", 0.5, inRounds((*injection).stallRequests, 400*time.Millisecond)}
	// Only the focus on clients has it.
	overtakingFault = &kind{"overtaken requests", 0, overtakeRequests}
)

// inRounds makes a fault that repeats a round, with pauses up to a limit.
func inRounds(round func(*injection, <-chan struct{}), pause time.Duration) func(*injection) func() {
	return func(i *injection) func() {
		over, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			for sleep(i.duration(20*time.Millisecond, pause), over) {
				round(i, over)
			}
		}()
		return func() {
			close(over)
			<-done
		}
	}
}

var (
	slowdowns = []string{"slow links", "slow links", "late messages", "late requests", "late replies", "slow disk", "broken connections"}
	absences  = []string{"pause", "pause", "pause", "pause", "isolation", "isolation", "isolation", "partition", "one-way partition", "hanging disk", "kill"}
)

// Delays select about one place that a request visits, so that the other goroutines
// overtake the late one.
var (
	inRaft, inLease, inState = layer("raft", 10), layer("lease", 2), layer("internal/state", 3)
	inAPI, inAgent, inAuth   = layer("daemon/api", 8), layer("daemon/agent", 6), layer("internal/auth", 2)
	inKV, inKVReads          = layer("kv", 6), layer("kv/internal/engine.(*DB).NewReadIter", 1)
	onRarePaths              = host.Delays{OneIn: 5, Chance: 1, Warmup: 20 * time.Millisecond, Longest: 3 * time.Second, Packages: []string{module + "raft", module + "lease"}}
	// The tasks of a leader learn late that it is deposed, which raft.Node.RunAsLeader allows.
	atStepDown = host.Delays{OneIn: 1, Chance: 1, Warmup: time.Millisecond, Longest: time.Minute, Packages: []string{module + "raft.(*Node).runOnce"}}

	layers = map[workload.Topic][]host.Delays{
		workload.Registers:   {inRaft, inRaft, inAPI, inAgent, inKV, onRarePaths},
		workload.Isolation:   {inKVReads, inKVReads, inKV, inKV, inState},
		workload.Leases:      {inLease, inLease, inLease, inRaft, inState, inState, inAPI, inAgent, onRarePaths, atStepDown, atStepDown, atStepDown},
		workload.Permissions: {inState, inState, inAuth, inAPI, inKVReads},
	}
)

func layer(name string, oneIn uint64) host.Delays {
	return host.Delays{OneIn: oneIn, Packages: []string{module + name}}
}

// shortestLease is the least TTL with an election timeout of up to 1.3 s.
const shortestLease = 2 * time.Second

func (i *injection) race(over <-chan struct{}) {
	c := i.cluster
	topic := pick(i.dice, c.workload.Topics()...)
	m, burst := c.resolve(pick(i.dice, leader, leader, leader, leader, anyone), i.dice), c.workload.Bursts(i.Uint64(), topic)
	length := pick(i.dice, i.duration(10*time.Millisecond, 300*time.Millisecond), i.duration(300*time.Millisecond, 5*time.Second))
	delays := pick(i.dice, layers[topic]...)
	if slices.Equal(delays.Packages, atStepDown.Packages) && i.oneIn(2) { // TTLs are whole seconds, so stale clocks show late
		length = i.duration(time.Second, 3*time.Second)
	}
	part := func() { sleep(i.duration(length/8, length), over) }
	moment := func() { sleep(i.duration(200*time.Microsecond, 10*time.Millisecond), over) }
	m.logf("RACE of %s for %s", topic, length)
	deposes := !i.oneIn(6)
	if topic == workload.Leases && i.oneIn(3) { // these leases expire during the race
		burst()
		sleep(shortestLease-i.duration(10*time.Millisecond, 200*time.Millisecond), over)
	}
	if i.oneIn(2) {
		defer i.injectNamed(m, pick(i.dice, slowdowns...))()
	}
	if !i.oneIn(8) {
		defer i.delayAround(m, delays, length)()
		burst(m.Name)
		sleep(delays.Warmup, over)
	}
	burst(m.Name)
	moment()
	rejoin, side, separated := nothing, []*machine{m}, i.oneIn(2) && (deposes || m != c.leadership().machine)
	if separated {
		side, rejoin = i.separate(m)
	}
	if deposes {
		i.depose(side, over)
	}
	burst()
	part()
	burst(pick(i.dice, side...).Name, side[len(side)-1].Name)
	if separated && !i.oneIn(4) {
		c.outrun(m)
	}
	part()
	burst(pick(i.dice, m.Name, ""))
	moment()
	m.logf("RACE ends")
	rejoin()
	part()
}

// separate takes a machine away from the majority, often with as many members as a
// minority can have. It returns those, the machine first.
func (i *injection) separate(m *machine) (side []*machine, rejoin func()) {
	side, spare := []*machine{m}, (i.cluster.plan.voters-1)/2-1
	var rest []*machine
	for _, o := range shuffled(i.dice, i.cluster.members()) {
		switch {
		case o == m:
		case o.role == learner:
			side = append(side, o)
		case spare > 0:
			side, spare = append(side, o), spare-1
		default:
			rest = append(rest, o)
		}
	}
	if len(side) == 1 || i.oneIn(3) {
		return side[:1], i.injectNamed(m, pick(i.dice, absences...))
	}
	m.logf("RACE minority %v", side)
	return side, cut(linksBetween(side, rest))
}

// stall pairs a topic with the goroutines that its writes overtake. A goroutine stalls at
// few of its places, so that the rest of its work is quick.
type stall struct {
	topic            workload.Topic
	packages, caller string
}

// Repeated rows are more likely.
var stalls = []stall{
	{workload.Expiries, "lease", "lease.(*Keeper)"},
	{workload.Expiries, "lease", "lease.(*Keeper)"},
	{workload.Grants, "", "daemon/api.(*leaseServer).leaseTimeToLive"},
	{workload.Grants, "", "daemon/api.(*leaseServer).leaseTimeToLive"},
	{workload.Grants, "", "daemon/api."},
	{workload.Compactions, "kv", "daemon/api."},
	{workload.Compactions, "kv/internal/engine.(*DB).NewReadIter", "daemon/api."},
}

// stallRequests is a race under one leader, whose clocks then decide when leases expire.
func (i *injection) stallRequests(over <-chan struct{}) {
	s := pick(i.dice, stalls...)
	d := host.Delays{
		Packages: []string{module + s.packages}, Callers: []string{module + s.caller},
		OneIn: 1, Chance: pick(i.dice, 0.1, 0.3), Longest: pick(i.dice, 100*time.Millisecond, 400*time.Millisecond),
	}
	i.cluster.logf("RACE of %s, with delays in %s below %s", s.topic, d.Packages, d.Callers)
	defer each(i.cluster.members(), func(m *machine) func() { return m.delay(d) })()
	burst := i.cluster.workload.Bursts(i.Uint64(), s.topic)
	for range 2 {
		burst()
		sleep(i.duration(d.Longest/10, d.Longest), over)
	}
}

// overtakings have topics that order their requests themselves, so few rounds are enough.
var overtakings = []stall{
	{workload.ColdKeys, "kv", "daemon/api."},
	{workload.Deadlines, "daemon/api", "daemon/api."},
	{workload.Inspections, "", "daemon/api.(*leaseServer).readList"},
	{workload.Commits, "kv", "kv.(*Batch).Commit"},
	{workload.Regrants, "internal/state", "internal/state.(*Machine).Apply"},
	{workload.Origins, "", "internal/state.(*Origins)"},
}

// overtakeRequests takes turns among the overtakings, while responses reach agents late.
func overtakeRequests(i *injection) func() {
	c, turn := i.cluster, i.IntN(len(overtakings))
	var toAgents []host.Link
	for _, to := range c.machines {
		for _, from := range c.members() {
			if to.role == agent {
				toAgents = append(toAgents, host.Link{From: from.Machine, To: to.Machine})
			}
		}
	}
	return inRounds(func(i *injection, over <-chan struct{}) {
		turn++
		s := overtakings[turn%len(overtakings)]
		d := host.Delays{Packages: []string{module + s.packages}, Callers: []string{module + s.caller}, OneIn: 1, Chance: 0.3, Longest: 100 * time.Millisecond}
		slowed, length := c.members(), 2*d.Longest
		switch s.topic {
		case workload.Deadlines:
			d.Chance = 0.05 // its requests visit many places
		case workload.Commits:
			d.Chance, d.Longest = 1, 20*time.Millisecond // several commits fit in a round
		case workload.Regrants: // followers apply first
			d.Longest, slowed = 30*time.Millisecond, []*machine{c.resolve(leader, i.dice)}
		case workload.Origins: // only Pebble has places after an iterator is opened
			d.Packages, d.Longest = append(d.Packages, "github.com/cockroachdb/pebble"), 20*time.Millisecond
		}
		c.logf("RACE of %s, with delays in %s below %s", s.topic, d.Packages, d.Callers)
		defer each(slowed, func(m *machine) func() { return m.delay(d) })()
		defer host.Inject(host.LinkFault{Links: toAgents, Delay: i.duration(5*time.Millisecond, 20*time.Millisecond)})()
		c.workload.Bursts(i.Uint64(), s.topic)()
		sleep(length, over)
	}, 50*time.Millisecond)(i)
}

// injectNamed injects another kind of fault with a random size.
func (i *injection) injectNamed(m *machine, name string) (heal func()) {
	all := slices.Concat(processFaults, networkFaults, messageFaults, diskFaults)
	k := all[slices.IndexFunc(all, func(k *kind) bool { return k.name == name })]
	m.logf("RACE %s", name)
	return k.inject(&injection{fault{kind: k, size: i.Float64()}, newDice(i.Uint64(), 0), i.cluster, m})
}

// delayAround delays goroutines of the machine, or of all.
func (i *injection) delayAround(m *machine, d host.Delays, length time.Duration) (heal func()) {
	d.Salt = i.Uint64()
	if d.Longest == 0 {
		d.Chance, d.Longest = pick(i.dice, 0.1, 0.3, 1), pick(i.dice, 30*time.Millisecond, 300*time.Millisecond, length)
	}
	m.logf("RACE delays in %s, up to %s", d.Packages, d.Longest)
	return each(pick(i.dice, []*machine{m}, []*machine{m}, i.cluster.machines), func(m *machine) func() { return m.delay(d) })
}

// depose has the voters outside a side campaign in turn, as the late order of a former
// leader does, until one leads. A separated leader notices nothing.
func (i *injection) depose(side []*machine, over <-chan struct{}) {
	for _, m := range slices.Repeat(i.others(), 2) {
		if now := i.cluster.leadership().machine; now != side[0] && now != nil {
			return
		}
		if r := m.running(); r != nil && slices.Contains(r.voters(), r.id) && !slices.Contains(side[1:], m) {
			r.observer.Campaign()
			sleep(10*time.Millisecond, over)
		}
	}
}

// outrun makes the leader truncate its log, so that an absent member needs a checkpoint.
// raft-wal still serves the truncated entries of its newest segment.
func (c *cluster) outrun(absent *machine) {
	if m := c.leadership().machine; m != nil && m != absent {
		r := m.running()
		m.logf("RACE truncation")
		r.process.Go(func() { r.node.TrimLog(0) })
	}
}
