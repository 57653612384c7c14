// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

func focusOnRaft(p *plan, d dice) {
	p.agents, p.idleness = 0, 3
	p.kinds = slices.Clone(stormFaults)
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, messageFaults))
	p.drawTuning()
	p.drawEpisodes(d, 3)
}
