// SPDX-License-Identifier: Apache-2.0

package command

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon/restore"
)

func TestParseAt(t *testing.T) {
	for text, want := range map[string]int64{"": 0, "17": 17, "dir/cleat-0000000000000007-20200101T000000Z-r42.db": 42} {
		if revision, when, err := parseAt(text); revision != want || !when.IsZero() || err != nil {
			t.Errorf("%q: %d, %v, %v", text, revision, when, err)
		}
	}
	if revision, when, err := parseAt("2001-09-09T01:46:40Z"); revision != 0 || !when.Equal(time.Unix(1e9, 0)) || err != nil {
		t.Errorf("%d, %v, %v", revision, when, err)
	}
}

func TestRestore_RefusesFlagsBeforeItReads(t *testing.T) {
	dir := t.TempDir()
	out := filepath.Join(dir, "out.db")
	for says, args := range map[string][]string{
		"not a revision":    {"--at", "0", dir},
		"is not a time":     {"--at", "soon", dir},
		"not in the past":   {"--at", "9999-01-01", dir},
		"already has":       {"--identity", "-", "-"},
		"creates no member": {"--output", out, "--discard", dir},
		"name of a file":    {"--output", "-", dir},
		"cannot write":      {"--output", filepath.Join(out, "below"), dir},
	} {
		var stderr strings.Builder
		code := Build{}.Main(append([]string{"cleatd", "restore", "--data-dir", filepath.Join(dir, "data")}, args...), &stderr)
		if code != 2 || !strings.Contains(stderr.String(), says) {
			t.Errorf("%q exits with %d: %s", args, code, &stderr)
		}
	}
}

func TestRestore_ListsEachHistoryOnALine(t *testing.T) {
	dir := t.TempDir()
	latest, drill := "cleat-0000000000000007-20260102T000000Z-r42.db", "cleat-0000000000000008-20260101T000000Z-r1000000000.db"
	for _, name := range []string{latest, drill} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var stderr strings.Builder
	code := Build{}.Main([]string{"cleatd", "restore", "--data-dir", filepath.Join(t.TempDir(), "data"), dir}, &stderr)
	if lines := strings.Split(stderr.String(), "\n"); code != 2 || len(lines) != 4 || !strings.HasPrefix(lines[1], "  "+latest) || !strings.HasPrefix(lines[2], "  "+drill) {
		t.Errorf("it exits with %d: %s", code, &stderr)
	}
}

func TestPrintRestored_KeepsTheReleasedWordsInAPipe(t *testing.T) {
	for forPerson, want := range map[bool]string{
		false: "Restored 1 changes, 1 leases, 2 users and 0 roles in ",
		true:  "Restored 1 key version, 1 lease, 2 users and 0 roles in ",
	} {
		var output strings.Builder
		c := cli.NewContext(&cli.App{Writer: &output}, new(flag.FlagSet), nil)
		err := printRestored(c, offline{forPerson: forPerson}, restore.Result{Changes: 1, Leases: 1, Users: 2})
		if err != nil || !strings.HasPrefix(output.String(), want) {
			t.Errorf("%v: %s, want %q", err, &output, want)
		}
	}
}
