// SPDX-License-Identifier: Apache-2.0

package command

import (
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestCommands_AcceptYesForDiscard(t *testing.T) {
	for _, name := range []string{"join", "restore"} {
		for line, want := range map[string]bool{"": false, "--yes": true, "--discard": true, "--discard --yes": true} {
			app, got := (Build{}).App(), false
			app.Before = nil
			app.Command(name).Action = func(c *cli.Context) error {
				got = discards(c)
				return nil
			}
			if err := app.Run(strings.Fields("cleatd " + name + " " + line)); err != nil || got != want {
				t.Errorf("%s %s: discards is %t, error %v", name, line, got, err)
			}
		}
	}
	if overridden := overriddenFlags([]string{"cleatd", "join", "--yes", "a", "--yes", "b"}); len(overridden) > 0 {
		t.Errorf("%s is taken for a flag with a value", overridden)
	}
}
