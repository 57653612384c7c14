// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"path/filepath"
	"testing"
)

func TestRules_StayOnlyInTheirClusterAndItsDescendants(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rules.json")
	for i, start := range []struct {
		cluster, ancestor string
		rules             int
	}{{"a", "none", 0}, {"a", "none", 1}, {"b", "a", 1}, {"b", "none", 1}, {"c", "a", 0}, {"b", "none", 0}} {
		rules, err := OpenRules(path)
		if err == nil {
			_, err = rules.Bind(start.cluster, func(former string) bool { return former == start.ancestor })
		}
		if err != nil || len(rules.List()) != start.rules {
			t.Fatalf("start %d: %v, %v", i, rules, err)
		}
		if i > 0 {
			continue
		}
		if err := rules.Add(Rule{Who: "60234", User: "app"}); err != nil {
			t.Fatal(err)
		}
	}
}
