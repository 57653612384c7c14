// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// feature is something that an operator uses beside the keys. Each has passed its own tests,
// so the remaining bugs lie between them: a seed draws each one whatever its focus and its
// faults are. A focus may add a feature that it is about. Only conflicts takes one away.
type feature string

const (
	withAuth        feature = "authentication"
	withRevocations feature = "revocations"
	withOutsideCA   feature = "outside CA" // and a server certificate of it
	withChains      feature = "continuous backup"
	withRepair      feature = "repairs" // a member's files are corrupted, beside the other faults
	withAgent       feature = "agents"
	withSite        feature = "following site"
)

// featureChances says how many seeds have each feature. The costly ones are rarer.
var featureChances = []struct {
	feature
	chance float64
}{
	{withAuth, 0.35}, {withRevocations, 0.5}, {withOutsideCA, 0.4}, {withChains, 0.4}, {withRepair, 0.25}, {withAgent, 0.2},
	{withSite, 0.2},
}

// conflicts are the only runs that cannot have a feature. docs/internals/simulation.md has
// the same table.
var conflicts = []struct {
	applies  func(*plan) bool
	excludes []feature
}{
	// A fork has neither the workload nor episodes: their checks know one history.
	{func(p *plan) bool { return p.fleet.fork != nil }, []feature{withAuth, withRepair, withAgent, withSite}},
	// The rules for small disks leave no room for a second copy of the data, which a repair
	// keeps and a snapshot needs.
	{func(p *plan) bool { return p.space.tight() }, []feature{withRepair, withSite}},
	// The faults of the focus storage require that a member refuses a corrupt file, and then
	// put the file back. A repair would have moved the directory aside.
	{func(p *plan) bool { return p.repairsPerDay == 0 }, []feature{withRepair}},
	// The operator of a repair expects the role that the machine had. An agent must know one
	// member that stays.
	{func(p *plan) bool { return p.seats > 0 }, []feature{withRepair, withAgent}},
}

// uses reports whether the run has a feature.
func (p *plan) uses(f feature) bool { return slices.Contains(p.features, f) }

// need adds a feature that a focus is about.
func (p *plan) need(f feature) {
	if !p.uses(f) {
		p.features = append(p.features, f)
	}
}

// drawFeatures completes a plan that has its faults.
func (p *plan) drawFeatures() {
	d := newDice(p.seed, 80)
	for _, f := range featureChances {
		if d.Float64() < f.chance || p.wants(string(f.feature)) {
			p.need(f.feature)
		}
	}
	for _, c := range conflicts {
		if c.applies(p) {
			p.features = slices.DeleteFunc(p.features, func(f feature) bool { return slices.Contains(c.excludes, f) })
		}
	}
	if p.uses(withAgent) {
		p.agents = max(p.agents, 1)
	}
	if p.uses(withRepair) && !slices.ContainsFunc(p.episodes, episode.hasRepair) {
		p.addRepair(d)
	}
	if p.uses(withSite) && len(p.episodes) == 0 { // the site follows only until the disasters begin
		p.episodes = []episode{{length: 15 * time.Second}}
	}
}

func (e episode) hasRepair() bool {
	return slices.ContainsFunc(e.faults, func(f fault) bool { return f.kind == repairFault })
}

// addRepair corrupts a member during one of the episodes. The deadlines of an outage assume
// that the other members are intact, and a join needs clocks that agree, so a run with one of
// those gets another episode.
func (p *plan) addRepair(d dice) {
	at := d.IntN(max(1, len(p.episodes)))
	if len(p.episodes) == 0 || p.episodes[at].outage.kind != nil || slices.Contains(p.kinds, clockJumpFault) {
		at, p.episodes = len(p.episodes), append(p.episodes, episode{length: time.Second})
	}
	e := &p.episodes[at]
	p.kinds = append(p.kinds, repairFault)
	p.addFault(e, d, fault{kind: repairFault, target: pick(d, leader, follower), begins: time.Duration(d.Float64() * float64(e.length/2))})
}
