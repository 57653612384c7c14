// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

func focusOnSpace(p *plan, d dice) {
	p.with = append(p.with, "small disks")
	p.idleness = 3
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, diskFaults))
	p.drawSpace()
	p.drawTuning()
	p.drawEpisodes(d, 3)
	p.fitEpisodesToSpace()
}
