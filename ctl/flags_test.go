// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/unraced"
)

func TestEnvironment_CLEATCTLOverridesETCDCTL(t *testing.T) {
	t.Setenv("ETCDCTL_WRITE_OUT", "json")
	t.Setenv("ETCDCTL_DIAL_TIMEOUT", "1m")
	t.Setenv("CLEATCTL_WRITE_OUT", "fields")
	t.Setenv("CLEATCTL_HEX", "true")
	t.Setenv("ETCDCTL_HEX", "")
	var got []string
	app := newApp(nil, io.Discard, io.Discard)
	for _, command := range app.Commands {
		command.Action = func(c *cli.Context) error {
			got = append(got, c.String("write-out"), c.Duration("dial-timeout").String(), c.String("hex"))
			return nil
		}
	}
	for _, line := range [][]string{{"cleatctl", "get"}, {"cleatctl", "--write-out=simple", "--hex=false", "get"}} {
		if err := app.Run(line); err != nil {
			t.Fatal(err)
		}
	}
	if strings.Join(got, " ") != "fields 1m0s true simple 1m0s false" {
		t.Fatalf("got %s", got)
	}
}

func TestEnvironment_InvalidVariableIsNamed(t *testing.T) {
	t.Setenv("ETCDCTL_DIAL_TIMEOUT", "soon")
	code, _, stderr := ctltest.Run(t, "get", "a")
	if code != cmdline.ExitUsage || !strings.Contains(stderr, `invalid value ETCDCTL_DIAL_TIMEOUT="soon" for --dial-timeout`) {
		t.Fatalf("exit code %d, stderr %s", code, stderr)
	}
}

func TestSwitches_AcceptTheUsualWords(t *testing.T) {
	t.Setenv("CLEATCTL_DEBUG", "Off")
	t.Setenv("ETCDCTL_INSECURE_TRANSPORT", "no")
	for word, want := range map[string]bool{
		"yes": true, "on": true, "1": true, "TRUE": true, "Y": true, "no": false, "off": false, "0": false, "False": false, "n": false,
	} {
		app := newApp(nil, io.Discard, io.Discard)
		got := ""
		leaves(app.Commands)["get"].Action = func(c *cli.Context) error {
			got = fmt.Sprint(c.Bool("keys-only"), c.Bool("hex"), c.Bool("debug"), c.Bool("insecure-transport"))
			return nil
		}
		line, err := cmdline.Reorder(app, []string{"cleatctl", "--hex=" + word, "get", "a", "--keys-only=" + word})
		if err == nil {
			err = app.Run(line)
		}
		if err != nil || got != fmt.Sprint(want, want, false, false) {
			t.Errorf("%s: %s, %v", word, got, err)
		}
	}
	if code, _, stderr := ctltest.Run(t, "get", "a", "--hex=maybe"); code != cmdline.ExitUsage || !strings.Contains(stderr, `--hex "maybe" is not true or false`) {
		t.Errorf("exit code %d, %s", code, stderr)
	}
}

func TestEndpoints_AreSeparatedByCommasOrBlanks(t *testing.T) {
	for _, text := range []string{"a:1,b:2", "a:1 b:2", " a:1, b:2,", "a:1\r\nb:2\r\n", "a:1,\tb:2 ,", "“a:1”,“b:2”"} {
		app := newApp(nil, io.Discard, io.Discard)
		var got []string
		leaves(app.Commands)["get"].Action = func(c *cli.Context) (err error) { got, err = connect.URLsFromFlags(c); return err }
		if err := app.Run([]string{"cleatctl", "--endpoints=" + text, "get"}); err != nil || !slices.Equal(got, []string{"a:1", "b:2"}) {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}

func TestSecondsFlags_AcceptDurations(t *testing.T) {
	app := newApp(nil, io.Discard, io.Discard)
	for text, want := range map[string]int{"30": 30, "30s": 30, "5m": 300} {
		got := 0
		leaves(app.Commands)["lock"].Action = func(c *cli.Context) error { got = c.Int("ttl"); return nil }
		if err := app.Run([]string{"cleatctl", "lock", "--ttl=" + text, "x"}); err != nil || got != want {
			t.Errorf("%s: %d, %v", text, got, err)
		}
	}
	if code, _, stderr := ctltest.Run(t, "lock", "x", "--ttl=1500ms"); code != cmdline.ExitUsage || !strings.Contains(stderr, "a number of seconds, or a duration such as 5m") {
		t.Errorf("exit code %d, %s", code, stderr)
	}
}

func TestDurationFlags_AcceptDaysAndWeeks(t *testing.T) {
	unraced.Skip(t, "a long sequential sweep")
	app := newApp(nil, io.Discard, io.Discard)
	for name, command := range leaves(app.Commands) {
		for _, f := range slices.Concat(app.Flags, command.Flags) {
			if _, ok := f.(cli.DocGenerationFlag); !ok || !strings.Contains(f.String(), "DURATION") {
				continue
			}
			var given time.Duration
			command.Action = func(c *cli.Context) error { given = c.Duration(f.Names()[0]); return nil }
			line, err := cmdline.Reorder(app, append(append([]string{"cleatctl"}, strings.Fields(name)...), "--"+f.Names()[0], "2w"))
			if err == nil {
				err = app.Run(line)
			}
			if err != nil || given != 14*24*time.Hour {
				t.Errorf("cleatctl %s --%s 2w: read %v, %v", name, f.Names()[0], given, err)
			}
		}
	}
}

func TestTokenFile_InUTF16(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	ctltest.WriteFile(t, path, "\xff\xfea\x00b\x00\r\x00\n\x00", 0o600)
	app, token := newApp(nil, io.Discard, io.Discard), ""
	for _, command := range app.Commands {
		command.Action = func(c *cli.Context) (err error) {
			token, err = terminal.TokenFromFlags(c, "cleatctl invite")
			return err
		}
	}
	if err := app.Run([]string{"cleatctl", "join", "--token-file", path, "host"}); err != nil || token != "ab" {
		t.Errorf("read %q, %v", token, err)
	}
}

func TestNewName_RefusesQuotesAroundIt(t *testing.T) {
	for name, character := range map[string]string{
		"“bob”": "'“' (U+201C)", "„bob“": "'„' (U+201E)", "‘bob’": "'‘' (U+2018)", "«bob»": "'«' (U+00AB)", "bob”": "'”' (U+201D)",
		"'bob'": `'\'' (U+0027)`, "`bob`": "'`' (U+0060)", "bob\u200b": `'\u200b' (U+200B)`, "\ufeffbob": `'\ufeff' (U+FEFF)`, "bob\r": `'\r' (U+000D)`,
	} {
		for _, line := range [][]string{
			{"cert", "issue", name}, {"user", "add", name}, {"user", "add", name + ":secret"}, {"role", "add", name}, {"token", "create", "--client", name},
			{"token", "step", "--client", name},
		} {
			code, _, stderr := ctltest.Run(t, append(line, "--socket", "/none")...)
			if code != cmdline.ExitUsage || !strings.Contains(stderr, character) || !strings.Contains(stderr, "write bob") {
				t.Errorf("%q: exit code %d, %s", line, code, stderr)
			}
		}
	}
	for _, name := range []string{"bob", "Зоя", "josé", "王", "O'Brien", "O’Brien", "a-b", "''", "x"} {
		if err := cmdline.CheckNewName(name); err != nil {
			t.Error(err)
		}
	}
}
