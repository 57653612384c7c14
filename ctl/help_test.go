// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/cleatd/cleat/ctl/cmdline"
)

func TestHelp_FitsOnAScreenAndHasAnExample(t *testing.T) {
	pages := []string{"", "lease", "endpoint", "cert", "context", "member", "token", "access", "auth", "user", "role", "snapshot", "backup", "alarm", "downgrade", "check"}
	for name := range leaves(newApp(nil, io.Discard, io.Discard).Commands) {
		pages = append(pages, name)
	}
	for _, page := range pages {
		var stdout, stderr bytes.Buffer
		line := append(append([]string{"cleatctl"}, strings.Fields(page)...), "--help")
		code := Main(line, strings.NewReader(""), &stdout, &stderr)
		text := stdout.String()
		if code != cmdline.ExitOK || stderr.Len() > 0 || !strings.Contains(text, "Example") || !strings.Contains(text, "Usage:\n  cleatctl "+page) {
			t.Errorf("%q: exit code %d, stderr %q, help:\n%s", line, code, &stderr, text)
		}
		screen := 50
		if page == "" {
			screen = 35 + len(App().Commands) // it names every command
		}
		if lines := strings.Count(text, "\n"); lines > screen {
			t.Errorf("%q: help is %d lines, more than a screen", line, lines)
		}
	}
}

func TestHelp_IsAnArgumentOfACommand(t *testing.T) {
	for _, line := range []string{"get help", "get h", "del help"} {
		if got := run(t, strings.Fields(line)); !strings.Contains(got, strings.Fields(line)[1]) {
			t.Errorf("cleatctl %s: the action got %s", line, got)
		}
	}
}

// cleat refuses these commands, which must not read as if it could not be downgraded.
func TestHelp_OfDowngradeSaysHowCleatIsDowngraded(t *testing.T) {
	for _, page := range []string{"downgrade", "downgrade validate", "downgrade enable"} {
		var stdout bytes.Buffer
		Main(strings.Fields("cleatctl "+page+" --help"), strings.NewReader(""), &stdout, io.Discard)
		summary, rest, _ := strings.Cut(stdout.String(), "\n")
		if !strings.Contains(summary, "etcd") || !strings.Contains(rest, "install the older") {
			t.Errorf("help of %s:\n%s", page, &stdout)
		}
	}
}
