// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"math/rand/v2"
	"slices"
	"time"
)

// shapeWatches has about a hundred requests a second, which write, compact and repeat reads.
// Watchers come and go as fast.
func shapeWatches(p *profile, r *rand.Rand, round uint64) {
	weights := map[string]int{
		"put": 40, "delete": 14, "get": 8, "range": 3, "poll": 9, "reread": 3, "txn": 4, "heavy": 1,
		"history": 1, "prefix": 2, "lifecycle": 1, "watch": 6, "warm": 1, "compact": pick(r, 2, 4, 6),
	}
	others := slices.DeleteFunc(p.kinds, func(k kind) bool { return weights[k.name] > 0 })
	if round%3 > 0 && !p.auth {
		others = nil
	}
	p.kinds = nil
	for _, k := range allKinds() {
		k.weight = weights[k.name]
		if k.weight > 0 {
			p.kinds = append(p.kinds, k)
		}
	}
	for _, k := range others {
		k.weight = 1
		p.kinds = append(p.kinds, k)
	}
	p.sizes = [][]int{{12, 12, 240, 2000}, {12, 300, 1500, 6000}, {0, 12, 40}, {12, 12, 12, 300, 20_000}, {12, 3000}}[round%5]
	p.filler, p.large, p.floods, p.snapshots, p.alarms = pick(r, 0, 0, 40, 300), false, false, false, false
	p.streams, p.watchPace, p.width, p.pause = pick(r, 4, 8, 12), 45*time.Millisecond, 4, 95*time.Millisecond
	p.crowds, p.audits, p.pollers = true, true, 4
}
