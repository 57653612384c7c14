// SPDX-License-Identifier: Apache-2.0

package released

import (
	"encoding/json"
	"strings"
	"testing"
)

// jsonCommands are command lines in an order in which each succeeds. DIR is a new directory.
var jsonCommands = []struct{ line, stdin string }{
	{line: "--json version"},
	{line: "--json put k v"},
	{line: "-w json put k w --prev-kv"},
	{line: "-w json get k"},
	{line: "-w json lease grant 600"},
	{line: "-w json lease list"},
	{line: "-w json txn", stdin: "value(\"k\") = \"w\"\n\nput k x\n\n\n"},
	{line: "-w json del k --prev-kv"},
	{line: "--json history k --values --limit=2"},
	{line: "--json undo k --to=2 --yes"},
	{line: "-w json get k --at=2"},
	{line: "-w json member list"},
	{line: "-w json endpoint status"},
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
	{line: "--json locks"},
	{line: "--json watchers"},
	{line: "--json lease list --long"},
	{line: "--json top --once --interval=100ms --view=clients"},
	{line: "--json top --once --interval=100ms --view=writes"},
}

// testJSON checks that the commands print JSON. The manual does not show its fields.
func (m member) testJSON(t *testing.T) {
	dir := t.TempDir()
	for _, each := range jsonCommands {
		line := strings.ReplaceAll(each.line, "DIR", dir)
		out, complaint, code := m.ctl(each.stdin, strings.Fields(line)...)
		// Doctor may find faults of the machine that runs this.
		if out == "" || code != 0 && !strings.Contains(line, "doctor") {
			t.Errorf("cleatctl %s: %d %s%s", line, code, out, complaint)
			continue
		}
		for text := range strings.Lines(out) {
			if !json.Valid([]byte(text)) {
				t.Errorf("cleatctl %s prints %q, which is not JSON", line, text)
			}
		}
	}
}
