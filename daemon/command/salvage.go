// SPDX-License-Identifier: Apache-2.0

package command

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/settings"
)

func salvageCommand() *cli.Command {
	return &cli.Command{
		Name:      "salvage",
		Usage:     "Save what is readable in a data directory as a snapshot",
		ArgsUsage: "DIRECTORY FILE",
		Description: `Reads the data directory of a stopped member, or a directory below its kept/, and
writes a snapshot for cleatd restore. The directory may be corrupt, and is never
changed. Use the command if that is the last copy of the data.

The report lists what is missing, the writes that may not have been acknowledged,
and the command to run next. The exit code is 0 if the snapshot was written, even if
something is missing from it.

FILE must not exist, and must be outside of DIRECTORY. Its disk needs room for about
twice the keys and values. The command reads no settings.

Example:
  cleatd salvage /var/lib/cleat /var/tmp/salvaged.db`,
		OnUsageError: usageError,
		Action: func(c *cli.Context) error {
			if c.NArg() != 2 || c.Args().Get(0) == "" || c.Args().Get(1) == "" {
				return settings.Refusef("salvage needs two arguments, the data directory and the snapshot file to write")
			}
			report, err := repair.Salvage(c.Context, c.Args().Get(0), c.Args().Get(1))
			if err == nil {
				_, err = fmt.Fprint(c.App.Writer, report)
			}
			return err
		},
	}
}
