// SPDX-License-Identifier: Apache-2.0

package backupname

import (
	"testing"
	"time"
)

func TestParse_ReadsWhatAPersonGives(t *testing.T) {
	noon := time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]Name{
		"cleat-00000000000000ab-20261220T120000Z-manual-r7.db.age":       {0xab, noon, 7, true, true},
		"/var/backups/cleat-00000000000000ab-20261220T120000Z-r7.db.gz ": {0xab, noon, 7, false, false},
		"cleat-00000000000000ab-20261220T120000Z":                        {Cluster: 0xab, Time: noon},
		"20261220T120000Z-r99999999999999999999":                         {Time: noon},
		"cleat-00000000000000ab-20261320T120000Z-r7.db":                  {},
		"cleat-00000000000000ab-chain1":                                  {},
	} {
		if got, ok := Parse(text); ok != (want != Name{}) || ok && got != want {
			t.Errorf("%q is read as %#v, %t", text, got, ok)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("/x/cleat-00000000000000ab-20261220T120000Z-manual-r7.db.age")
	f.Fuzz(func(t *testing.T, text string) {
		if n, ok := Parse(text); ok {
			if again, ok := Parse(n.String()); !ok || again != n {
				t.Errorf("%q is read as %v, and that as %v", text, n, again)
			}
		}
	})
}
