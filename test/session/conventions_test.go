// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// onTerminal returns what a command prints to a terminal, with one space between words.
func (m member) onTerminal(t *testing.T, line string) string {
	t.Helper()
	screen := openTerminal(t)
	run := m.Command(t, strings.Fields(line)...)
	run.Stdout, run.Stderr = screen.input, screen.input
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	_ = screen.input.Close()
	text, _ := io.ReadAll(screen) // it fails when the command has closed the terminal
	if err := run.Wait(); err != nil {
		t.Errorf("cleatctl %s: %v: %s", line, err, text)
	}
	return strings.Join(strings.Fields(string(text)), " ")
}

// messages returns the standard error of a command that a script runs.
func (m member) messages(t *testing.T, line string) string {
	t.Helper()
	var stderr strings.Builder
	run := m.Command(t, strings.Fields(line)...)
	run.Stderr = &stderr
	_ = run.Run() // the messages show a failure
	return stderr.String()
}

func TestConventions_ListsHaveHeadingsOnATerminal(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	m, agent := startAgent(t, plaintextBackups, "--backup-to="+t.TempDir())
	m.must(t, "put a b")
	m.must(t, "lease grant 600")
	m.must(t, "backup now")
	if out, err := exec.Command(program(t, cleatctl), strings.Fields(m.createToken(t, "--client bob"))...).CombinedOutput(); err != nil {
		t.Fatalf("login: %v, %s", err, out)
	}
	headings := map[string]string{
		"token list": "ID STATE ROLE", "cert list": "SERIAL NAME", "context list": "NAME CURRENT USER", "backup list": "FILE TIME",
		"agent list": "WHO USER KEYS", "history a": "REVISION TIME USER", "ls -l": "SIZE REVISION", "audit": "TIME MEMBER TYPE",
	}
	ofEtcdctl := []string{"alarm", "lease", "member", "role", "user"}
	for _, group := range ctl.App().Commands {
		if group.Command("list") != nil && !slices.Contains(ofEtcdctl, group.Name) && headings[group.Name+" list"] == "" {
			t.Errorf("%s list is not tested", group.Name)
		}
	}
	for line, heading := range headings {
		at := m
		if line == "agent list" {
			at = agent
		}
		if got := at.onTerminal(t, line); !strings.HasPrefix(got, heading) {
			t.Errorf("%s on a terminal: %s", line, got)
		}
		for _, got := range []string{at.must(t, line), at.onTerminal(t, line+" -w simple")} {
			if got == "" || strings.Contains(strings.Join(strings.Fields(got), " "), heading) {
				t.Errorf("%s for a script: %s", line, got)
			}
		}
	}
}

func TestConventions_EmptyResultSaysWhy(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	for _, line := range []string{"put /shop/a 1", "put app/big 12345", "del /shop/ --prefix", "put /etc/k v"} {
		m.must(t, line)
	}
	for line, want := range map[string]string{
		"undo /shop/ --at 2":                    "add --prefix",
		"undo /shop --at 2":                     "add --prefix",
		"undo --prefix shop/ --at 2":            `there are keys with the prefix "/shop/"`,
		"undo --prefix /shop/ --at 2 --match z": `only the keys that match "z"`,
		"du /":                                  "do not begin with /: 1 key with 12 B",
		"du /app/":                              `there are keys with the prefix "app/"`,
		"ls /etc/*":                             "* is no wildcard",
		"grep v etc/":                           `there are keys with the prefix "/etc/"`,
		"history --prefix shop/":                `there are keys with the prefix "/shop/"`,
		"history app/big --since 5":             "no changes from revision 5 on",
		"locks /x":                              "omit the prefix",
		"token list":                            "no tokens",
		"cert list --revoked":                   "no certificates match --revoked",
		"audit --act join":                      "no events of type join",
	} {
		if got := m.messages(t, line); !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
	for line, want := range map[string]string{
		"get /etc": "add --prefix", "del /etc/": "add --prefix", "get etc/k": `there is the key "/etc/k"`, "get z a": "the range is empty",
		"get /etc/k --min-mod-rev 9": "exclude 1 key", "alarm list": "no alarms", "user list": "no users", "role list": "no roles",
	} {
		if got := m.onTerminal(t, line); !strings.Contains(got, want) {
			t.Errorf("%s on a terminal: %q, want %q", line, got, want)
		}
		if got := m.messages(t, line); got != "" {
			t.Errorf("%s for a script: %q", line, got)
		}
	}
	if got := m.onTerminal(t, "get /etc/ --rev 4"); strings.Contains(got, "--prefix") {
		t.Errorf("a hint at keys that were created later: %q", got)
	}
}

func TestConventions_CommandThatWaitsSaysThatItHasNoKeys(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	m.must(t, "put /app/k v")
	for line, want := range map[string]string{
		"watch /app/": "add --prefix",
		"make-mirror --prefix app/ --dest-prefix copy/ unix://" + m.Socket(): `no keys of the source begin with "app/"`,
	} {
		screen := openTerminal(t)
		ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
		run := exec.CommandContext(ctx, program(t, cleatctl), append([]string{"--socket", m.Socket()}, strings.Fields(line)...)...)
		run.Stderr = screen.input
		if err := run.Start(); err != nil {
			t.Fatal(err)
		}
		_ = screen.input.Close()
		got, _ := bufio.NewReader(screen).ReadString('\n')
		cancel()
		_ = run.Wait() // it was killed
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}

func TestConventions_MomentIsAt(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	m.putTree(t)
	if got, want := m.must(t, "endpoint hashkv --at 3"), m.must(t, "endpoint hashkv --rev 3"); got != want {
		t.Errorf("hashkv --at: %q, want %q", got, want)
	}
	if got := m.must(t, "compaction --at 3"); got != "compacted revision 3\n" {
		t.Errorf("compaction --at: %q", got)
	}
}

func TestConventions_DenialNamesTheCommandThatGrants(t *testing.T) {
	t.Parallel()
	m, agent := startAgent(t)
	for _, line := range []string{"put secret/k v", "user add root --no-password", "user add bob:pw", "auth enable"} {
		m.must(t, line)
	}
	if got := agent.messages(t, "role list"); !strings.Contains(got, "user alice does not exist") {
		t.Errorf("an unknown user: %q", got)
	}
	if got := m.messages(t, "user get nobody"); !strings.Contains(got, "user list shows the users") {
		t.Errorf("a request about an unknown user: %q", got)
	}
	if got := m.messages(t, "watch --prefix /w/ --user bob:pw"); !strings.Contains(got, `user bob may not read the prefix "/w/"`) {
		t.Errorf("a watch: %q", got)
	}
	file := filepath.Join(t.TempDir(), "keys.json")
	if err := os.WriteFile(file, []byte(`{"a": "1", "b": "2"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"user add carol:pw", "role add r", "role grant-permission r read /n/ --prefix", "user grant-role carol r", "put /n/c 3",
	} {
		m.must(t, line)
	}
	for line, want := range map[string]string{
		"elect /e me":                    `may not read or write the prefix "/e/";`,
		"elect /e -l":                    `may not read the prefix "/e/";`,
		"apply --prefix /n/ " + file:     `may not write the prefix "/n/";`,
		"undo --prefix /n/ --to 1 --yes": `may not write the prefix "/n/";`,
	} {
		if got := m.messages(t, line+" --user carol:pw"); !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
	for _, line := range []string{"get --prefix /secret/", "del --prefix /secret/", "put k v", "lock l -- true", "history h", "ls /ls/", "user list"} {
		denial := agent.messages(t, line)
		_, commands, found := strings.Cut(denial, ", or with: cleatctl ")
		if !found || !strings.Contains(denial, "user alice ") {
			t.Fatalf("%s: %q", line, denial)
		}
		for command := range strings.SplitSeq(commands, " && cleatctl ") {
			m.must(t, command)
		}
		agent.must(t, line)
		if line == "get --prefix /secret/" && strings.Contains(agent.messages(t, "ls /secret/"), `"secret/"`) {
			t.Error("a hint reveals keys that the user may not read")
		}
	}
}
