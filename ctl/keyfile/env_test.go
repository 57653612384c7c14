// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"os/exec"
	"strings"
	"testing"
	"unicode/utf8"
)

var envFiles = map[string]string{
	"# c\r\n\r\nexport A=1\r\n  b.c = two words  # c\r\n": "A=1|b.c=two words",

	"A='1\n2'\nA=3": `f:3: duplicate key "A", first in line 1`,
	"A=1\nB=\"2\n":  "f:2: the closing quote is missing",
}

func TestRead_TakesEnvFilesAsTyped(t *testing.T) {
	for text, want := range envFiles {
		if got := read("f", text); got != want {
			t.Errorf("%q:\n got %s\nwant %s", text, got, want)
		}
	}
	for name, want := range map[string]string{".env": "expected NAME=value", ".env.prod": "expected NAME=value", ".env.yaml": "a=b", "a.toml": "not supported"} {
		if got := read(name, "a: b"); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	if got := read("a.env", "prefix: /\nkeys: {a: b}"); got != "a=b" {
		t.Errorf("a YAML export with that name: %s", got)
	}
	if got := read(".env", "# A=1\n"); got != ".env:1: the file is empty" {
		t.Errorf("only a comment: %s", got)
	}
}

func TestEnv_RoundTripsAlsoThroughAShell(t *testing.T) {
	for _, trap := range append([]string{"$(echo) `echo` $HOME", "'$HOME` \\\n\\n\""}, traps...) {
		value := trap + "x" + trap
		text, err := fileOf(map[string]string{"db/host": value}).Env()
		if valid := utf8.ValidString(value) && trap != "\x00"; valid != (err == nil) {
			t.Errorf("%q: %v", value, err)
		}
		if err != nil {
			continue
		}
		if got := read("f", string(text)); got != "DB_HOST="+value {
			t.Errorf("%q became %q", value, got)
		}
		got, err := exec.Command("sh", "-c", string(text)+`printf %s "$DB_HOST"`).Output()
		if string(got) != value && !strings.Contains(value, "\r") { // shells have no escape for it
			t.Errorf("a shell reads %q as %q, %v", text, got, err)
		}
	}
}

func TestMatchVariables_FindsTheStoredKeys(t *testing.T) {
	f := fileOf(map[string]string{"db_host": "1", "NEW": "2", "PORT": "3", "A": "4", "a": "5"})
	err := f.MatchVariables(fileOf(map[string]string{"db/host": "", "port": "", "PORT": "", "a": ""}))
	if want := fileOf(map[string]string{"db/host": "1", "NEW": "2", "PORT": "3", "A": "4", "a": "5"}); err != nil || dump(f) != dump(want) {
		t.Errorf("got %s, %v", dump(f), err)
	}
	if fileOf(map[string]string{"A_B": ""}).MatchVariables(fileOf(map[string]string{"a/b": "", "a-b": ""})) == nil {
		t.Error("a variable that stands for two keys was accepted")
	}
}
