// SPDX-License-Identifier: Apache-2.0

package host

import "time"

// ShiftClock changes the time of day, and keeps the speed of the clock.
func (m *Machine) ShiftClock(by time.Duration) { m.SetClock(m.rate, m.offset+by) }
