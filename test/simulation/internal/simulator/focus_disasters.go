// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

func focusOnDisasters(p *plan, d dice) {
	p.idleness = 5
	p.drawKinds(d, slices.Concat(processFaults, backupFaults))
	p.drawEpisodes(d, 1)
	p.drawDisasters()
}
