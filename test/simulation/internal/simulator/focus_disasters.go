// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// focusOnDisasters plays several disasters with a small cluster and an agent. A short
// episode gives some runs users, compactions and backups to begin with.
func focusOnDisasters(p *plan, d dice) {
	const perRun = 4
	p.dealDisasters(p.round*perRun, perRun)
	first := p.disasters[0].shape
	p.voters, p.learners, p.agents = first.voters, first.learners, 1
	p.timeout, p.idleness = d.duration(500*time.Millisecond, time.Second).Round(time.Millisecond), 5
	if !d.oneIn(4) { // a crash then leaves much of the state in the log alone
		p.sizes.snapshot = max(p.sizes.snapshot, 64<<10)
	}
	p.need(withChains)
	p.tuning.diskPoll = 5 * time.Second
	if deal(p, 70, true, false, false, false) {
		p.drawKinds(d, slices.Concat(processFaults, backupFaults))
		p.drawEpisodes(d, 1)
		e := &p.episodes[0]
		e.length, e.calm = min(e.length, 8*p.timeout), 0
	}
}
