// SPDX-License-Identifier: Apache-2.0

//go:build mutant

package daemon

import "testing"

// With the mutant broken_seal, the search must find the CA's keys everywhere.
func TestSecrets_AreFoundIfNotSealed(t *testing.T) {
	found := findExposedSecrets(t)
	for _, place := range []string{"the ledger", "state/", "raft/", "a backup"} {
		if len(found[place]) == 0 {
			t.Errorf("the search does not find the plain keys in %s", place)
		}
	}
	t.Logf("found %q", found)
}
