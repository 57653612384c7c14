// SPDX-License-Identifier: Apache-2.0

package main

import (
	"net/netip"
	"testing"
)

func TestUnusedAddress_IsNeitherRepeatedNorEphemeral(t *testing.T) {
	seen := map[string]bool{}
	for range 500 {
		address, err := unusedAddress()
		if err != nil {
			t.Fatal(err)
		}
		if seen[address] || netip.MustParseAddrPort(address).Port() >= 32768 {
			t.Fatalf("%s, after %d others", address, len(seen))
		}
		seen[address] = true
	}
}
