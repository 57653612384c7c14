// SPDX-License-Identifier: Apache-2.0

package command

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
)

func TestUsage_SuggestsOnlyWhatResembles(t *testing.T) {
	for line, want := range map[string]string{
		"chekc":                 "did you mean cleatd check?",
		"recovr":                "did you mean cleatd recover?",
		"status":                "cleatctl --help",
		"--listen-clinet=x":     "did you mean --listen-client?",
		"--LISTEN_CA=x":         "did you mean --listen-ca?",
		"join --tokn=x":         "did you mean --token?",
		"recover --force":       "did you mean --force-new-cluster?",
		"reload --frobnicate=x": "cleatd reload --help lists the flags",
	} {
		if code, stderr := run(strings.Fields(line)...); code != 2 || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %s", line, code, stderr)
		}
	}
}

func TestHelp_ListsTheOwnFlagsOfACommandFirst(t *testing.T) {
	for command, want := range map[string]string{"join": "token", "recover": forceFlag, "restore": atFlag, "check": jsonFlag} {
		if first := (Build{}).App().Command(command).VisibleFlags()[0].Names()[0]; first != want {
			t.Errorf("the flags of %s begin with --%s", command, first)
		}
	}
}

func TestHelp_HasTheLayoutOfCleatctl(t *testing.T) {
	for _, command := range []string{"", "check", "reload", "recover", "restore", "join", "salvage"} {
		var help strings.Builder
		app := Build{}.App()
		app.Writer = &help
		if err := app.Run(strings.Fields("cleatd " + command + " --help")); err != nil {
			t.Fatal(err)
		}
		layout := regexp.MustCompile(`(?s)^[A-Z][^\n]+\.\n\nUsage:\n  cleatd .*\nExamples?:\n.*\nFlags:\n`)
		if !layout.MatchString(help.String()) || strings.Contains(help.String(), "--election-timeout") {
			t.Errorf("cleatd %s --help:\n%s", command, &help)
		}
		for _, s := range settings.All() { // errors send the reader here
			if command == "" && !slices.Contains(strings.Fields(help.String()), s.Name) {
				t.Errorf("cleatd --help does not list %s", s.Name)
			}
		}
	}
}

// A newer format must be repeated in package buildinfo.
func TestVersion_HasTheDataFormat(t *testing.T) {
	version := Build{Version: "1.2.3", Commit: "abc"}.App().Version
	if !strings.HasPrefix(version, "1.2.3 (commit abc, go") || !strings.HasSuffix(version, fmt.Sprintf(", data format %d)", state.Format)) {
		t.Error(version)
	}
}

func TestOfflineCommands_NameCleatctlWhileTheMemberRuns(t *testing.T) {
	path := t.TempDir()
	dir, err := datadir.Open(path, settings.Default().RaftLog)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	if err := dir.Found(datadir.Founding{RaftLog: settings.Default().RaftLog}); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"recover", "recover --force-new-cluster", "join --token x --discard 127.0.0.1"} {
		args := append(strings.Fields(line), "--data-dir", path)
		if code, stderr := run(args...); code == 0 || !strings.Contains(stderr, "use cleatctl "+args[0]+" instead") {
			t.Errorf("%s: exit code %d, %s", line, code, stderr)
		}
	}
}
