// SPDX-License-Identifier: Apache-2.0

package workload

import "math/rand/v2"

// shapeForStorage keeps the clients light and the store small: members start hundreds of
// times, and the faults bring their own writes.
func shapeForStorage(p *profile, r *rand.Rand, _ uint64) {
	p.filler, p.streams, p.width = pick(r, 0, 0, 40), 1, 4
	p.floods, p.large, p.alarms, p.passwords = false, false, false, false
}
