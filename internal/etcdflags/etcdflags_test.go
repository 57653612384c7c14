// SPDX-License-Identifier: Apache-2.0

package etcdflags

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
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

func TestJoinVariable_FindsOtherMembers(t *testing.T) {
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "etcd.yml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return "ETCD_CONFIG_FILE=" + path
	}
	for pair, joins := range map[string]bool{
		"ETCD_INITIAL_CLUSTER_STATE=existing":                   true,
		`ETCD_INITIAL_CLUSTER_STATE="existing"`:                 true,
		"ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1":        true,
		"ETCD_INITIAL_CLUSTER=a=http://a:1, b=http://b:1":       true,
		"ETCD_DISCOVERY=https://discovery.example.org/1":        true,
		"ETCD_DISCOVERY_SRV=example.org":                        true,
		"ETCD_DISCOVERY_ENDPOINTS=a:1":                          true,
		"ETCD_PROXY=on":                                         true,
		file("initial-cluster: a=http://a:1,b=http://b:1"):      true,
		file(`{"initial-cluster-state": "existing"}`):           true,
		file("discovery-config: {token: a}"):                    true,
		"ETCD_INITIAL_CLUSTER_STATE=new":                        false,
		"ETCD_INITIAL_CLUSTER=a=http://a:1,a=http://other:1,":   false,
		"ETCD_INITIAL_CLUSTER_TOKEN=x":                          false,
		"ETCD_DISCOVERY=":                                       false,
		"ETCD_PROXY=off":                                        false,
		"ETCD_VERSION=v3.5.9":                                   false,
		"DISCOVERY=x":                                           false,
		"ETCD_CONFIG_FILE=":                                     false,
		strings.Replace(file("name: a"), "=", `="`, 1) + `"`:    false,
		file("name: a\ndiscovery:\ninitial-cluster-state: new"): false,
	} {
		if got, err := JoinVariable([]string{pair}); err != nil || (got != "") != joins || !strings.HasPrefix(pair, got) {
			t.Errorf("%s: got %q, %v", pair, got, err)
		}
	}
	for _, unreadable := range []string{"ETCD_CONFIG_FILE=" + t.TempDir(), file("") + ".missing", file("{"), file("join = ['a:1']")} {
		if got, err := JoinVariable([]string{unreadable}); err == nil || got != "ETCD_CONFIG_FILE" {
			t.Errorf("%s: got %q, %v", unreadable, got, err)
		}
	}
}

// Only a variable that is reported as ignored can refuse a start.
func FuzzJoinVariable(f *testing.F) {
	f.Add("INITIAL_CLUSTER", "a=http://a:1,b=http://b:1")
	f.Add("DISCOVERY_SRV", `""`)
	f.Fuzz(func(t *testing.T, name, value string) {
		environ := []string{"ETCD_" + name + "=" + value}
		if got, _ := JoinVariable(environ); got != "" && len(Variables(environ)) != 1 {
			t.Errorf("%q refuses a start, and has no advice", environ)
		}
	})
}
