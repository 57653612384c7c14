// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
)

func keptCommand() *cli.Command {
	return &cli.Command{
		Name:  "kept",
		Usage: "Manage the data that this machine keeps of former members",
		Subcommands: []*cli.Command{{
			Name:      "delete",
			Usage:     "Delete the data of a former member for good",
			ArgsUsage: "NAME",
			Description: `When a machine with data joins a cluster or becomes an agent, the data is moved to the
folder kept in its data directory, because it may be the last copy. "cleatctl status"
shows the names. The command uses the Unix socket.

Example:
  cleatctl kept delete 20261226T101500Z`,
			Action: deleteKept,
		}},
	}
}

func deleteKept(c *cli.Context) error {
	if c.NArg() != 1 {
		return usageErrorf("kept delete takes one name, as cleatctl status shows it")
	}
	name := c.Args().First()
	return withSocketSession(c, adminFormats, func(ctx context.Context, s *session) error {
		reply, err := s.admin().DeleteKept(ctx, &admin.DeleteKeptRequest{Name: name})
		if err != nil {
			return fmt.Errorf("delete the kept data: %w", err)
		}
		return s.out.print(printable{json: protoJSON(reply), simple: oneLine("Kept data %s deleted", name)})
	})
}
