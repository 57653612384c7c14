// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

func focusOnWatches(p *plan, d dice) {
	p.voters, p.learners, p.agents, p.idleness = 3, 0, 1, 0.5
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, messageFaults))
	p.drawTuning()
	p.drawEpisodes(d, 3)
}
