// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestFlags_RepeatedValueIsKeptOrRefused(t *testing.T) {
	app := newApp(nil, io.Discard, io.Discard)
	for name, leaf := range leaves(app.Commands) {
		words := strings.Fields(name)
		for _, flag := range leaf.Flags {
			if !takesValue(flag) {
				continue
			}
			twice := func(first, second string) []string {
				return append(slices.Clip(words), "--"+flag.Names()[0]+"="+first, "--"+flag.Names()[0], second)
			}
			if _, err := reorder(app, append([]string{"cleatctl"}, twice("1", "1")...)); err != nil {
				t.Errorf("%q: %v", twice("1", "1"), err)
			}
			_, err := reorder(app, append([]string{"cleatctl"}, twice("1", "2")...))
			switch flag.(type) {
			case *cli.StringSliceFlag:
				if got := run(t, twice("1,2", "3")); !strings.Contains(got, flag.Names()[0]+":1,2 3]") {
					t.Errorf("%q means %s", twice("1,2", "3"), got)
				}
			default:
				mirrors := slices.Contains(etcdctlCommands, words[0])
				if refused := errors.As(err, new(usageError)); refused == mirrors {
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
	code, _, stderr := cleatctl(t, "join", "--token", "secret1", "--token", "secret2", "host")
	if code != exitUsage || !strings.Contains(stderr, "--token is repeated") || strings.Contains(stderr, "secret") {
		t.Errorf("exit code %d: %s", code, stderr)
	}
}

func TestFlags_RepeatedServersAreAllInTheToken(t *testing.T) {
	app := newApp(nil, io.Discard, io.Discard)
	var got []string
	leaves(app.Commands)["token step"].Action = func(c *cli.Context) error {
		r, err := stepTokenRequest(c)
		got = append([]string{r.GetName()}, r.GetHosts()...)
		return err
	}
	if err := app.Run(strings.Fields("cleatctl token step --server a,b --server c")); err != nil || !slices.Equal(got, []string{"a", "b", "c"}) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestFlags_OverriddenClusterIsReported(t *testing.T) {
	for line, want := range map[string]string{
		"--context a version --context b":            `cleatctl: --context is repeated: only the last value, "b", is used` + "\n",
		"--socket a --socket=b version --socket a":   `cleatctl: --socket is repeated: only the last value, "a", is used` + "\n",
		"--socket a version --socket a":              "",
		"--user a:secret version --user b -w=simple": "",
	} {
		if code, _, stderr := cleatctl(t, strings.Fields(line)...); code != exitOK || stderr != want {
			t.Errorf("%s: exit code %d, %q, want %q", line, code, stderr, want)
		}
	}
}
