// SPDX-License-Identifier: Apache-2.0

package host

import "time"

// SetClockRate changes the speed of the clock, and keeps the error of the time of day.
func (m *Machine) SetClockRate(rate float64) { m.SetClock(rate, m.offset) }

// ShiftClock changes the time of day, and keeps the speed of the clock.
func (m *Machine) ShiftClock(by time.Duration) { m.SetClock(m.rate, m.offset+by) }

var clockWasWrong bool

// ClocksAreTrue reports whether every machine has always had the true time.
func ClocksAreTrue() bool { return !clockWasWrong }
