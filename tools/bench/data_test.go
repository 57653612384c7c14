// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
)

func TestData_KeysAndValuesHaveFixedSizes(t *testing.T) {
	seen := map[string]bool{}
	for i := range 1000 {
		seen[keyAt(i)] = true
		if len(keyAt(i)) != 32 || len(rangeKey(i)) != 32 {
			t.Fatalf("%q, %q", keyAt(i), rangeKey(i))
		}
	}
	if len(seen) != 1000 || len(value()) != 256 {
		t.Errorf("%d keys of 1000, a value of %d bytes", len(seen), len(value()))
	}
}
