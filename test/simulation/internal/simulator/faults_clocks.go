// SPDX-License-Identifier: Apache-2.0

package main

import (
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// Only the focus on endurance has it: invitations and rotations need clocks that agree.
var clockJumpFault = &kind{"clock jump", 0, jumpClock}

// jumpClock sets the time of day wrong by hours or years, on the machine or on all. A
// member has a minute to replace a certificate that it has issued itself meanwhile.
func jumpClock(i *injection) func() {
	const year = 365 * 24 * time.Hour
	by := pick(i.dice, i.duration(time.Hour, year), i.duration(year, 20*year)) * pick[time.Duration](i.dice, 1, 1, 1, -1)
	c, one := i.cluster, []*machine{i.machine}
	minute := time.Duration(float64(time.Minute) / (1 - c.plan.drift))
	return each(pick(i.dice, one, one, one, c.machines), func(m *machine) func() {
		m.logf("the clock jumps by %s", by.Round(time.Hour))
		m.ShiftClock(by)
		return func() {
			m.ShiftClock(-by)
			c.renewed = host.Now() + minute
		}
	})
}
