// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestWithPath_IsOneWord(t *testing.T) {
	for path, want := range map[string]string{"/etc/a.cfg": "a /etc/a.cfg '/etc/a.cfg'", "/a b": "a '/a b' ''/a b''", "/it's": `a '/it'\''s' ''/it'\''s''`} {
		if got := WithPath("a {} '{}'", path); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

func TestRun_ReturnsWhatAFailedCommandPrinted(t *testing.T) {
	for command, want := range map[string]string{
		"echo a; echo b >&2":                         "",
		"echo a; echo b >&2; exit 3":                 "exit status 3: a; b",
		`printf 'a\033[2J http://u:secret@h'; false`: `exit status 1: a\x1b[2J http://xxxxx@h`,
		"exit 1": "exit status 1: it printed nothing",
		"head -c 900000 /dev/zero | tr '\\0' x; false": "exit status 1: …" + strings.Repeat("x", 2000),
	} {
		err := Run(t.Context(), command)
		if err == nil && want != "" || err != nil && err.Error() != want {
			t.Errorf("%s: %v, want %q", command, err, want)
		}
	}
}

// A command that never ends is killed with its children, one of which holds the output.
func TestRun_EndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithTimeoutCause(t.Context(), 100*time.Millisecond, errors.New("too slow"))
	defer cancel()
	if err := Run(ctx, "echo begun; sleep 1000 & sleep 1000"); err == nil || err.Error() != "too slow: begun" {
		t.Errorf("%v", err)
	}
}

// A start script exits with 0. Its daemon holds the output, and writes to it later.
func TestRun_LeavesADaemonRunning(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := Run(t.Context(), "mkfifo go; (read line <go; head -c 900000 /dev/zero && : >alive) &"); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile("go", []byte("\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	testprocess.Eventually(t, "the daemon has written", func() error {
		_, err := os.Stat("alive")
		return err
	})
}
