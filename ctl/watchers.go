// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/internal/activity"
)

func watchersCommand() *cli.Command {
	return &cli.Command{
		Name:      "watchers",
		Usage:     "List the watches of all members, with their clients and lag",
		ArgsUsage: "[PREFIX]",
		Description: `Lists the watches whose key starts with PREFIX, those with the most lag first. It is
for administrators.

LAG is the number of revisions since the oldest event that the member has yet to send.
It grows when a client does not read its events. START is the watch's first revision.

Examples:
  cleatctl watchers
  cleatctl watchers /registry/ --limit 10`,
		Flags:  []cli.Flag{listingLimitFlag("watches")},
		Action: listingAction(listWatchers),
	}
}

func listWatchers(ctx context.Context, s *session) error {
	list, err := activity.Watchers(ctx, s.ActiveConnection(), s.c.Args().First(), s.c.Int("limit"))
	if err != nil {
		return err
	}
	rows := table{{"USER", "ADDRESS", "MEMBER", "LAG", "START", "KEYS"}}
	for _, w := range list.Watchers {
		keys := w.Key
		if w.Prefix {
			keys += "*"
		} else if w.RangeEnd != "" {
			keys = fmt.Sprintf("[%s, %s)", w.Key, w.RangeEnd)
		}
		rows = append(rows, []string{w.User, w.Address, w.Member, fmt.Sprint(w.Lag), fmt.Sprint(w.Start), keys})
	}
	return s.printListing("watches", list, rows, list.Count-int64(len(list.Watchers)), list.Missing)
}
