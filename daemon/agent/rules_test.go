// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"path/filepath"
	"testing"
)

func TestRules_StayOnlyInClustersWithACommonAncestor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rules.json")
	for i, start := range []struct {
		lineage []string
		rules   int
	}{
		{[]string{"a"}, 0},
		{[]string{"a", "restored"}, 1},
		{[]string{"a", "restored again"}, 1},
		{[]string{"restored again"}, 1},
		{[]string{"other", "restored from other"}, 0},
		{[]string{"a"}, 0},
	} {
		rules, err := OpenRules(path)
		if err == nil {
			_, err = rules.Bind(start.lineage)
		}
		if err != nil || len(rules.List()) != start.rules {
			t.Fatalf("in %q: %v, %v", start.lineage, rules, err)
		}
		if i > 0 {
			continue
		}
		if err := rules.Add(Rule{Who: "60234", User: "app"}); err != nil {
			t.Fatal(err)
		}
	}
}
