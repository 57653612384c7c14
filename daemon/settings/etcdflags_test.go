// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the tables into docs/reference/etcd-settings.md")

func TestTable_IsInTheDocs(t *testing.T) {
	const page, marker = "../../docs/reference/etcd-settings.md", "<!-- The rest is generated: go generate ./tools/manual -->\n"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	want, _, _ := strings.Cut(string(text), marker)
	want += marker
	for _, section := range table {
		want += fmt.Sprintf("\n## %s\n\n| Flag of etcd | In cleat |\n|---|---|\n", section.title)
		for _, r := range section.rows {
			want += fmt.Sprintf("| `--%s` | %s |\n", strings.Join(strings.Fields(r.flags), "`, `--"), r.advice)
		}
	}
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(text) != want {
		t.Errorf("%s is out of date: go generate ./tools/manual", page)
	}
}

func TestTable_HasEachFlagOnce(t *testing.T) {
	seen := map[string]bool{}
	for _, section := range table {
		for _, r := range section.rows {
			for flag := range strings.FieldsSeq(r.flags) {
				if seen[flag] || strings.Contains(r.advice, ";") {
					t.Errorf("%s is repeated, or its advice has a semicolon", flag)
				}
				seen[flag] = true
			}
		}
	}
}

func TestJoins_FindsOtherMembers(t *testing.T) {
	for pair, joins := range map[string]bool{
		"initial-cluster-state=new":                        false,
		`initial-cluster-state="Existing"`:                 true,
		"initial-cluster=a=http://a:2380,a=http://b:2380":  false,
		"initial-cluster=a=http://a:2380, b=http://b:2380": true,
		"discovery-srv=":                                   false,
		"discovery-srv=example.org":                        true,
		"proxy=off":                                        false,
		"proxy=on":                                         true,
	} {
		if flag, value, _ := strings.Cut(pair, "="); EtcdFlagJoins(flag, value) != joins {
			t.Errorf("%s: got %v", pair, !joins)
		}
	}
}

func FuzzJoins(f *testing.F) {
	f.Add("a=http://a:2380,b=http://b:2380")
	f.Fuzz(func(t *testing.T, value string) {
		if EtcdFlagJoins("initial-cluster", value) && !strings.ContainsAny(value, ", \n") {
			t.Errorf("%q has one member", value)
		}
	})
}
