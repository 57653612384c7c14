// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

func focusOnFleet(p *plan, d dice) {
	p.idleness = 5
	p.drawKinds(d, fleetFaults)
	p.drawKinds(d, slices.Concat(processFaults, networkFaults))
	p.drawUpkeep()
	p.drawTuning()
	p.drawEpisodes(d, 3)
}
