// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

func focusOnStorage(p *plan, d dice) {
	p.agents, p.idleness = 0, 2
	p.drawKinds(d, slices.Concat(processFaults, diskFaults))
	p.drawTuning()
	p.drawEpisodes(d, 3)
}
