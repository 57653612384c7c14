// SPDX-License-Identifier: Apache-2.0

package files

import (
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// wantMisuse runs command lines that must be refused before anything is done.
func wantMisuse(t *testing.T, messages map[string]string) {
	t.Helper()
	for line, want := range messages {
		code, stdout, stderr := ctltest.Run(t, strings.Fields(line)...)
		if code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("cleatctl %s: exit code %d, %s%s\nwant %s", line, code, stdout, stderr, want)
		}
	}
}

func TestRegister_RefusesWhatNobodyCouldResolve(t *testing.T) {
	wantMisuse(t, map[string]string{
		"register web":                               "register needs NAME and ADDRESS",
		"register w*b 127.0.0.1:80":                  `"w*b" is not a DNS name`,
		"register web 0.0.0.0:80":                    "others cannot connect to 0.0.0.0",
		"register web 127.0.0.1":                     "the check tcp needs an address with a port",
		"register web 127.0.0.1:80 --ttl 0":          "--ttl 0 is out of range",
		"register web 127.0.0.1:80 --failures 0":     "--failures 0 is out of range",
		"register web 127.0.0.1:80 --weight 70000":   "--weight 70000 is out of range",
		"register web 127.0.0.1:80 --interval 0s":    "--interval 0s is too short",
		"register web 127.0.0.1:80 --domain a..b":    `"a..b" is not a DNS name`,
		"register web 127.0.0.1:80 --check= -w json": "the check is empty",
	})
}

func TestRegister_PublishesZeroAsTheLowestNumber(t *testing.T) {
	for flags, want := range map[string]int{"": 0, "--priority 0": 1, "--priority 5": 5} {
		var said strings.Builder
		got := -1
		app := &cli.App{ErrWriter: &said, Flags: []cli.Flag{&cli.IntFlag{Name: "priority"}}, Action: func(c *cli.Context) error {
			got = nonzeroFlag(c, "priority")
			return nil
		}}
		if err := app.Run(strings.Fields("cleatctl " + flags)); err != nil || got != want || (said.Len() > 0) != (want == 1) {
			t.Errorf("%q: priority %d, want %d; said %q: %v", flags, got, want, said.String(), err)
		}
	}
}
