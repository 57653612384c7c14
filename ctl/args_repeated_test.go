// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestFlags_RepeatedValueIsKeptOrRefused(t *testing.T) {
	app := newApp(nil, io.Discard, io.Discard)
	for name, leaf := range leaves(app.Commands) {
		words := strings.Fields(name)
		for _, flag := range leaf.Flags {
			// The command gets each such prefix as an argument, and refuses a second one.
			isArgument := flag.Names()[0] == "prefix" && strings.HasSuffix(leaf.ArgsUsage, "PREFIX]")
			if !hasValue(flag) || isArgument || name == "export" && flag.Names()[0] == "prefix" {
				continue
			}
			twice := func(first, second string) []string {
				return append(slices.Clip(words), "--"+flag.Names()[0]+"="+first, "--"+flag.Names()[0], second)
			}
			if _, err := cmdline.Reorder(app, append([]string{"cleatctl"}, twice("1", "1")...)); err != nil {
				t.Errorf("%q: %v", twice("1", "1"), err)
			}
			_, err := cmdline.Reorder(app, append([]string{"cleatctl"}, twice("1", "2")...))
			switch flag.(type) {
			case *cli.StringSliceFlag:
				if got := run(t, twice("1,2", "3")); !strings.Contains(got, flag.Names()[0]+":1,2 3]") {
					t.Errorf("%q means %s", twice("1,2", "3"), got)
				}
			default:
				mirrors := slices.Contains(commandsOfEtcdctl, words[0])
				if refused := errors.As(err, new(cmdline.Error)); refused == mirrors {
					t.Errorf("%q: %v", twice("1", "2"), err)
				}
				if usage := flag.(cli.DocGenerationFlag).GetUsage(); !mirrors && strings.Contains(usage, "commas") {
					t.Errorf("--%s of %s is a list, but does not accumulate", flag.Names()[0], name)
				}
			}
		}
	}
}

func TestFlags_LastValueOverrides(t *testing.T) {
	for line, want := range map[string]string{
		"--socket a ls --socket b":         "ls map[socket:b] []",
		"--context a ls --context b":       "ls map[context:b] []",
		"-w json ls --write-out table":     "ls map[write-out:table] []",
		"get --limit 1 --limit 2":          "get map[limit:2] []",
		"apply --prune --prune=false":      "apply map[prune:false] []",
		"--endpoints a ls --endpoints b,c": "ls map[endpoints:a b,c] []",
	} {
		if got := run(t, strings.Fields(line)); got != want {
			t.Errorf("%s means %s, want %s", line, got, want)
		}
	}
}

func TestFlags_RefusalOfARepeatHidesTheValues(t *testing.T) {
	code, _, stderr := ctltest.Run(t, "join", "--token", "secret1", "--token", "secret2", "host")
	if code != cmdline.ExitUsage || !strings.Contains(stderr, "--token is repeated") || strings.Contains(stderr, "secret") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestFlags_OverriddenClusterIsReported(t *testing.T) {
	for line, want := range map[string]string{
		"--context a version --context b":            `cleatctl: --context is repeated: only the last value, "b", is used` + "\n",
		"--socket a --socket=b version --socket a":   `cleatctl: --socket is repeated: only the last value, "a", is used` + "\n",
		"--socket a version --socket a":              "",
		"--user a:secret version --user b -w=simple": "",
	} {
		if code, _, stderr := ctltest.Run(t, strings.Fields(line)...); code != cmdline.ExitOK || stderr != want {
			t.Errorf("%s: exit code %d, %q, want %q", line, code, stderr, want)
		}
	}
}

var commandsOfEtcdctl = strings.Fields(`alarm auth check compaction completion defrag del downgrade elect endpoint get lease lock
	make-mirror member move-leader options put role snapshot txn user version watch`)

func hasValue(f cli.Flag) bool { return f.(cli.DocGenerationFlag).TakesValue() }
