// SPDX-License-Identifier: Apache-2.0

package released

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/testsupport/testprocess"
)

// answers are command lines in an order in which each succeeds. DIR is a new
// directory, LEASE the lease that was granted.
var responses = []struct{ line, stdin string }{
	{line: "--json version"},
	{line: "--json put k v"},
	{line: "-w json put k w --prev-kv"},
	{line: "-w json get k"},
	{line: "-w fields get k"},
	{line: "-w json lease grant 600"},
	{line: "-w json lease list"},
	{line: "-w json lease timetolive LEASE"},
	{line: "--json lease keep-alive LEASE --once"},
	{line: "-w json txn", stdin: "value(\"k\") = \"w\"\n\nput k x\n\n\n"},
	{line: "-w json del k --prev-kv"},
	{line: "-w fields del k"},
	{line: "--json history k --values --limit=2"},
	{line: "--json undo k --to=2 --yes"},
	{line: "-w json get k --at=2"},
	{line: "-w json member list"},
	{line: "-w fields member list"},
	{line: "-w json endpoint status"},
	{line: "-w fields endpoint status"},
	{line: "-w json endpoint health"},
	{line: "-w json endpoint hashkv"},
	{line: "--json compaction 2"},
	{line: "--json snapshot save DIR/backup.db"},
	{line: "-w json snapshot status DIR/backup.db"},
	{line: "-w json role add r"},
	{line: "-w json role grant-permission r readwrite k"},
	{line: "-w json role get r"},
	{line: "-w json user add u:secret"},
	{line: "-w json user grant-role u r"},
	{line: "-w json user get u"},
	{line: "-w json user list"},
	{line: "-w json auth status"},
	{line: "-w json alarm list"},
	{line: "--json invite"},
	{line: "--json token create --client alice"},
	{line: "--json token list"},
	{line: "--json cert issue alice --out=DIR"},
	{line: "--json cert show DIR/alice.crt"},
	{line: "--json cert revoke alice"},
	{line: "--json cert list"},
	{line: "--json ca status"},
	{line: "--json audit"},
	{line: "--json backup now"},
	{line: "--json backup list"},
	{line: "--json backup verify"},
	{line: "--json status"},
	{line: "--json doctor"},
	{line: "--json top --once --interval=100ms"},
	{line: "--json ls k"},
	{line: "--json du k"},
	{line: "--json grep . k"},
	{line: "--json export k --out=DIR/k.yaml"},
	{line: "--json diff -", stdin: "prefix: k\nkeys: {'': new}\n"},
	{line: "--json apply -", stdin: "prefix: k\nkeys: {'': new}\n"},
	{line: "--json put lock/LEASE holder --lease=LEASE"},
	{line: "--json locks"},
	{line: "--json watchers"},
	{line: "--json lease list --long"},
	{line: "--json top --once --interval=100ms --view=clients"},
	{line: "--json top --once --interval=100ms --view=writes"},
}

var (
	leaseID   = regexp.MustCompile(`"ID":(\d+)`)
	fieldLine = regexp.MustCompile(`(?m)^"(\w+)" : `)
)

func (m member) testJSON(t *testing.T) {
	present, lease := list{}, ""
	dir := t.TempDir()
	for _, each := range responses {
		line := strings.NewReplacer("DIR", dir, "LEASE", lease).Replace(each.line)
		if line == "--json status" {
			testprocess.Eventually(t, "the schedule has seen a backup", func() error {
				if out, _, _ := m.ctl("", "--json", "status"); !strings.Contains(out, `"newest"`) {
					return fmt.Errorf("the status is %s", out)
				}
				return nil
			})
		}
		out, complaint, code := m.ctl(each.stdin, strings.Fields(line)...)
		// A doctor may find faults of the machine that runs this.
		if code != 0 && !strings.Contains(line, "doctor") {
			t.Errorf("cleatctl %s: %d %s%s", line, code, out, complaint)
			continue
		}
		if strings.Contains(line, "lease grant") {
			var id int64
			if _, err := fmt.Sscan(leaseID.FindStringSubmatch(out)[1], &id); err != nil {
				t.Fatal(err)
			}
			lease = fmt.Sprintf("%x", id)
		}
		if strings.Contains(line, "-w fields") {
			for _, field := range fieldLine.FindAllStringSubmatch(out, -1) {
				present[each.line+": "+field[1]] = ""
			}
			continue
		}
		for text := range strings.Lines(out) {
			var response any
			if err := json.Unmarshal([]byte(text), &response); err != nil {
				t.Errorf("cleatctl %s: %v in %q", line, err, text)
			}
			addFields(present, each.line+": ", response)
		}
	}
	if _, err := os.Stat(filepath.Join(dir, "backup.db")); err != nil {
		t.Error(err)
	}
	check(t, "json", present)
}

// addFields lists the fields below a value, each as PATH.NAME with its kind.
func addFields(to list, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			separator := "."
			if strings.HasSuffix(path, " ") {
				separator = ""
			}
			below := path + separator + name
			to[below] = kindOf(field)
			addFields(to, below, field)
		}
	case []any:
		for _, each := range value {
			addFields(to, path, each)
		}
	}
}

func kindOf(value any) string {
	switch value.(type) {
	case map[string]any:
		return "object"
	case []any:
		return "list"
	case string:
		return "string"
	case float64:
		return "number"
	case bool:
		return "bool"
	}
	return "null"
}
