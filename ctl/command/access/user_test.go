// SPDX-License-Identifier: Apache-2.0

package access

import (
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestNewPassword_IsTheFirstLine(t *testing.T) {
	app := &cli.App{Commands: Commands(), Reader: strings.NewReader("\xef\xbb\xbf\r\nfour secret words here \r\nfour secret words here\r\n")}
	password := ""
	for _, command := range app.Commands {
		for _, sub := range command.Subcommands {
			if command.Name == "user" && sub.Name == "add" {
				sub.Action = func(c *cli.Context) (err error) { password, err = readNewPassword(c, "alice"); return err }
			}
		}
	}
	if err := app.Run([]string{"cleatctl", "user", "add", "--interactive=false", "alice"}); err != nil || password != "four secret words here" {
		t.Errorf("read %q, %v", password, err)
	}
}
