// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
)

func TestFormatCount(t *testing.T) {
	for v, want := range map[float64]string{0: "0.0", 12.34: "12.3", 999.6: "1,000", 1234567: "1,234,567", 100: "100", -5000: "-5,000"} {
		if got := formatCount(v); got != want {
			t.Errorf("count(%v) = %q, want %q", v, got, want)
		}
	}
}
