// SPDX-License-Identifier: Apache-2.0

// Package unraced lets a test run only without the race detector.
package unraced

import "testing"

// Skip ends the test if the race detector is on, for a reason such as "measures
// memory". The test still runs without the detector: in make test, or, if it has the
// tag integration, in make ci or make test-all, which find the word "unraced" in the reason.
func Skip(t testing.TB, why string) {
	t.Helper()
	if enabled {
		t.Skip("unraced: " + why)
	}
}
