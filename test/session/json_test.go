// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// withoutJSON are the commands that do not print JSON, each with its reason.
var withoutJSON = map[string]string{
	"completion":      "a script for a shell",
	"options":         "help",
	"make-mirror":     "prints the number of copied keys until it is stopped, as etcdctl does",
	"exec":            "the output is that of another program",
	"render":          "reports what it writes until it is stopped",
	"register":        "reports the results of checks until it is stopped",
	"follow":          "reports what happens until it is stopped",
	"unfence":         "has no result but its exit code",
	"check perf":      "the report of etcdctl, which has no JSON",
	"check datascale": "the same",
	"cert crl":        "a file in PEM or DER",
	"ca key decrypt":  "a key for another program",

	"downgrade validate": "cleatd refuses every version",
	"downgrade enable":   "the same",
}

// endless commands run until they are stopped. Their first line is checked.
var endless = map[string]bool{"watch": true, "lock": true, "elect": true, "ui": true}

// jsonCommands has a successful call of every command, in an order that works. A
// pattern takes a value from the response, which {name} inserts into later lines; {two}
// is the ID of the other member.
var jsonCommands = []struct{ line, stdin, name, pattern string }{
	{line: "version"},
	{line: "init"},
	{line: "put k v"},
	{line: "get k"},
	{line: "txn", stdin: "value(\"k\") = \"v\"\n\nput k w\n\n\n"},
	{line: "watch k --rev=1"},
	{line: "ls"},
	{line: "du"},
	{line: "grep w"},
	{line: "export k --out={dir}/k.yaml"},
	{line: "diff k --at=2"},
	{line: "apply -", stdin: "prefix: /\nkeys: {a: b}\n"},
	{line: "edit /a"},
	{line: "locks"},
	{line: "watchers"},
	{line: "ui --no-browser"},
	{line: "del k"},
	{line: "history k --limit=1"},
	{line: "undo k --to=2 --yes"},
	{line: "compaction 2"},
	{line: "lease grant 60", name: "lease", pattern: `"ID":(\d+)`},
	{line: "lease list"},
	{line: "lease timetolive {lease}"},
	{line: "lease keep-alive {lease} --once"},
	{line: "lease revoke {lease}"},
	{line: "alarm list"},
	{line: "alarm disarm"},
	{line: "defrag"},
	{line: "downgrade cancel"},
	{line: "lock door"},
	{line: "elect head me"},
	{line: "endpoint health"},
	{line: "endpoint status"},
	{line: "endpoint hashkv"},
	{line: "member list"},
	{line: "member add three --learner --peer-urls=https://three:2380", name: "three", pattern: `"member":{"ID":(\d+)`},
	{line: "member update {three} --peer-urls=https://drei:2380"},
	{line: "member remove {three}"},
	{line: "move-leader {two}"},
	{line: "maintain --release {two}"},
	{line: "snapshot save {dir}/backup.db"},
	{line: "snapshot status {dir}/backup.db"},
	{line: "snapshot restore {dir}/backup.db --data-dir={dir}/restored"},
	{line: "backup now"},
	{line: "backup list"},
	{line: "backup verify"},
	{line: "role add r"},
	{line: "role grant-permission r readwrite k"},
	{line: "role get r"},
	{line: "role list"},
	{line: "user add u:secret"},
	{line: "user grant-role u r"},
	{line: "user get u"},
	{line: "user list"},
	{line: "user passwd u --interactive=false", stdin: "other\n"},
	{line: "user revoke-role u r"},
	{line: "user delete u"},
	{line: "role revoke-permission r k"},
	{line: "role delete r"},
	{line: "user add root:secret"},
	{line: "auth enable"},
	{line: "auth status"},
	{line: "auth disable"},
	{line: "access export --out={dir}/access.yaml"},
	{line: "access apply -", stdin: "quotas: {/json/: 1GB}"},
	{line: "access diff -", stdin: "quotas: {/json/: 2GB}"},
	{line: "invite", name: "token", pattern: `"id":"([0-9a-f]+)"`},
	{line: "token list"},
	{line: "token revoke {token}"},
	{line: "cert issue alice --out={dir}"},
	{line: "cert list"},
	{line: "cert show {dir}/alice.crt"},
	{line: "status", name: "ca", pattern: `"ca":"([^"]+)"`},
	{line: "token step --client alice"},
	{line: "token create --client alice", name: "login", pattern: `"token":"([^"]+)"`},
	{line: "login {ca} --token={login}"},
	{line: "context list"},
	{line: "context use 127.0.0.1"},
	{line: "context show"},
	{line: "renew --force"},
	{line: "logout"},
	{line: "cert revoke alice"},
	{line: "ca key export {dir}/key.age --passphrase-file={dir}/pass"},
	{line: "ca lock"},
	{line: "ca unlock {dir}/key.age --passphrase-file={dir}/pass"},
	{line: "ca key rotate"},
	{line: "ca import --csr"},
	{line: "ca rotate --root --until=trusted"},
	{line: "ca key rotate"}, // seals the keys of both roots with a new cluster key
	{line: "ca rotate --continue --until=issuing"},
	{line: "ca rotate --abort"},
	{line: "ca status"},
	{line: "audit --since=1h --act=keys"},
	{line: "status"},
	{line: "doctor"},
	{line: "top --once --interval=100ms"},
}

// testedSeparately are commands that need more than the table has:
// TestJSON_EveryCommand runs them itself, or the tests below ctl and
// packaging/lab do.
var testedSeparately = map[string]bool{"join": true, "member promote": true, "recover": true, "ca key seal": true, "cert secret": true,
	"member leave": true, "agent add": true, "agent list": true, "agent remove": true}

// stableMember returns the flags of a member that stays leader on a busy machine.
func stableMember(name string) []string {
	return append(slices.Clone(joinable), "--listen-ca=127.0.0.1:0", "--name="+name, "--election-timeout=5s")
}

func TestJSON_EveryCommand(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir()) // for the contexts
	t.Setenv("VISUAL", "sed -i s/b/c/")
	one, two := startCleatd(t, append(stableMember("one"), plaintextBackups, "--backup-to="+filepath.Join(t.TempDir(), "backups"))...), startCleatd(t, stableMember("two")...)
	values := map[string]string{"dir": t.TempDir()}
	if err := os.WriteFile(filepath.Join(values["dir"], "pass"), []byte("six words that nobody else knows\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	two.must(t, "put old data")
	line := strings.Fields(one.must(t, "invite"))
	response := two.json(t, strings.Join(line[1:], " ")+" --discard", "")
	values["two"] = hexID(t, response["memberId"])
	if response["caughtUp"] != true {
		t.Errorf("join: %v", response)
	}

	kept := regexp.MustCompile(`until cleatctl (kept delete \S+)`).FindStringSubmatch(two.must(t, "status"))
	if kept == nil {
		t.Fatal("the status names no kept data")
	}
	two.json(t, kept[1], "")

	tested := map[string]bool{"kept delete": true}
	for _, step := range jsonCommands {
		line := fillIn(t, step.line, values)
		command := commandName(line)
		tested[command] = true
		if endless[command] {
			one.firstJSON(t, line)
			continue
		}
		response := one.json(t, line, step.stdin)
		if step.name == "" {
			continue
		}
		raw, err := json.Marshal(response)
		if err != nil {
			t.Fatal(err)
		}
		found := regexp.MustCompile(step.pattern).FindSubmatch(raw)
		if found == nil {
			t.Fatalf("%s: no %s in %s", line, step.pattern, raw)
		}
		values[step.name] = string(found[1])
		if strings.Contains(step.pattern, `\d`) {
			values[step.name] = hexID(t, string(found[1]))
		}
	}

	one.promoteMember(t)
	two.recoverMember(t, one)
	for _, command := range allCommands(t, "") {
		if !tested[command] && !testedSeparately[command] && withoutJSON[command] == "" {
			t.Errorf("%s is not tested: add a call to jsonCommands, or a reason to withoutJSON", command)
		}
		if withoutJSON[command] != "" && (tested[command] || testedSeparately[command]) {
			t.Errorf("%s prints JSON, so it needs no reason in withoutJSON", command)
		}
	}
}

// json runs a command with --json and returns the last object that it prints.
func (m member) json(t *testing.T, line, stdin string) (response map[string]any) {
	t.Helper()
	run := exec.Command(program(t, cleatctl), append([]string{"--json", "--command-timeout=1m", "--socket", m.Socket()}, strings.Fields(line)...)...)
	run.Stdin = strings.NewReader(stdin)
	var stderr bytes.Buffer
	run.Stderr = &stderr
	out, err := run.Output()
	if err != nil {
		t.Errorf("cleatctl %s: %v: %s%s", line, err, out, &stderr)
	}
	if len(bytes.TrimSpace(out)) == 0 {
		t.Errorf("cleatctl %s --json printed nothing", line)
	}
	for each := range bytes.Lines(out) {
		response = parseJSON(t, line, each)
	}
	return response
}

// parseJSON parses a line with an object or a list. Of a list it returns the
// first object.
func parseJSON(t *testing.T, line string, text []byte) map[string]any {
	t.Helper()
	var read any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&read); err != nil {
		t.Errorf("cleatctl %s --json: %v in %q", line, err, text)
		return nil
	}
	if list, ok := read.([]any); ok && len(list) > 0 {
		read = list[0]
	}
	response, ok := read.(map[string]any)
	if !ok {
		t.Errorf("cleatctl %s --json printed %q, want an object", line, text)
	}
	return response
}

func (m member) firstJSON(t *testing.T, line string) {
	t.Helper()
	run := exec.Command(program(t, cleatctl), append([]string{"--json", "--socket", m.Socket()}, strings.Fields(line)...)...)
	out, err := run.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	first, err := bufio.NewReader(out).ReadBytes('\n')
	if err != nil {
		t.Errorf("cleatctl %s: %v", line, err)
	}
	parseJSON(t, line, first)
	_ = run.Process.Kill() // it may have ended
	_ = run.Wait()         // it ended by a signal
}

// promoteMember joins a learner that was announced with member add, and promotes it. It
// leaves again.
func (m member) promoteMember(t *testing.T) {
	t.Helper()
	three := startWaiting(t, stableMember("late")...)
	added := m.json(t, "member add late --learner --peer-urls=https://late:2380", "")
	id := hexID(t, added["member"].(map[string]any)["ID"])
	line := strings.Fields(m.must(t, "invite --member "+id))
	three.json(t, strings.Join(line[1:], " "), "")
	m.json(t, "member promote "+id, "")
	three.json(t, "member leave", "")
}

// recoverMember recovers a member after the loss of the only other one.
func (m member) recoverMember(t *testing.T, other member) {
	t.Helper()
	other.Stop()
	testprocess.Eventually(t, "the loss of the leader is noticed", func() error {
		if status, _, _ := m.ctl(t, "status"); !strings.Contains(status, "the cluster has no leader") {
			return fmt.Errorf("%s", status)
		}
		return nil
	})
	if response := m.json(t, "recover --force-new-cluster", ""); response["removed"] == nil {
		t.Errorf("recover: %v", response)
	}
}

// fillIn replaces {name} in a line.
func fillIn(t *testing.T, line string, values map[string]string) string {
	t.Helper()
	for name, value := range values {
		line = strings.ReplaceAll(line, "{"+name+"}", value)
	}
	if strings.Contains(line, "{") {
		t.Fatalf("no value yet for %s", line)
	}
	return line
}

// hexID returns an ID in the form that the command line takes.
func hexID(t *testing.T, id any) string {
	t.Helper()
	var n uint64
	if _, err := fmt.Sscan(fmt.Sprint(id), &n); err != nil {
		t.Fatalf("%v is not an ID: %v", id, err)
	}
	return fmt.Sprintf("%x", n)
}

// commandName returns the command of a line, with its group if it has one.
func commandName(line string) string {
	words := strings.Fields(line)
	switch words[0] {
	case "ca":
		if words[1] == "key" {
			return strings.Join(words[:3], " ")
		}
		return words[0] + " " + words[1]
	case "access", "lease", "endpoint", "member", "snapshot", "role", "user", "auth", "token", "cert", "context", "alarm", "backup", "check", "downgrade":
		return words[0] + " " + words[1]
	}
	return words[0]
}

// The help lists commands under several headings.
var (
	helpLists = regexp.MustCompile(`(?m)^(?:[A-Z].* c|C)ommands:\n((?:  .+\n)+)`)
	helpEntry = regexp.MustCompile(`(?m)^  (\S+)  +\S`)
)

// allCommands returns all commands below a group, as the help lists them.
func allCommands(t *testing.T, group string) (all []string) {
	t.Helper()
	out, err := exec.Command(program(t, cleatctl), append(strings.Fields(group), "--help")...).Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, list := range helpLists.FindAllStringSubmatch(string(out), -1) {
		for _, each := range helpEntry.FindAllStringSubmatch(list[1], -1) {
			all = append(all, allCommands(t, strings.TrimSpace(group+" "+each[1]))...)
		}
	}
	if len(all) == 0 {
		return []string{group}
	}
	return all
}
