// SPDX-License-Identifier: Apache-2.0

package terminal

import "github.com/urfave/cli/v2"

// ConfirmIfInteractive is Confirm for a command that scripts may run without --yes. It asks only
// if all standard streams are a terminal, and the command's --yes is not set.
func ConfirmIfInteractive(c *cli.Context, question string) error {
	interactive := IsTerminal(c.App.Reader) && IsTerminal(c.App.Writer) && IsTerminal(c.App.ErrWriter)
	if !interactive || c.Bool("yes") {
		return nil
	}
	return Confirm(c, question)
}
