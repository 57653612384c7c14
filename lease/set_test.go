// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"maps"
	"testing"
)

func TestTable_CountsLeasesByOwner(t *testing.T) {
	d := newDisk()
	table := load(t, d)
	for i, owner := range []string{"a", "a", "a", "b", "c", ""} {
		must(t, table.Grant(d, int64(i+1), 60, 1, owner))
	}
	must(t, table.Checkpoint(d, Ref{4, 1}, 30))
	table.Remove(d, 1)
	must(t, table.Replace(d, Lease{ID: 5, TTL: 60, Granted: 2, Owner: "b"}))
	want := map[string]int{"a": 2, "b": 2, "": 1}
	for name, table := range map[string]*Table{"the table": table, "a loaded one": load(t, d)} {
		if got := table.Counts(); !maps.Equal(got, want) {
			t.Errorf("%s counts %v, want %v", name, got, want)
		}
		for _, owner := range []string{"a", "c", ""} {
			if owned, all := table.Count(owner); owned != want[owner] || all != 5 {
				t.Errorf("%s: %q has %d of %d leases, want %d of 5", name, owner, owned, all, want[owner])
			}
		}
	}
}
