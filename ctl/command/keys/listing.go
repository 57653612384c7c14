// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/activity"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

func locksCommand() *cli.Command {
	return &cli.Command{
		Name:      "locks",
		Usage:     "List locks and elections with their holders and waiters",
		ArgsUsage: "[PREFIX]",
		Description: `Lists those of cleatctl and etcdctl, of the Lock and Election APIs, and of the Go
client's package concurrency. It is for administrators.

Waiters follow their holder, in order. AGE is how long the client has held the lock or
waited, and EXPIRES what remains of its lease. "cleatctl lease revoke LEASE" frees a lock.

Examples:
  cleatctl locks
  cleatctl locks /jobs/ -w json`,
		Flags:  []cli.Flag{listingLimitFlag("locks")},
		Action: listingAction(listLocks),
	}
}

func listLocks(ctx context.Context, s *connect.Session) error {
	list, err := activity.ListLocks(ctx, s.ActiveConnection(), s.CLI.Args().First(), s.CLI.Int("limit"))
	if err != nil {
		return err
	}
	rows := output.Table{{"NAME", "STATE", "USER", "ADDRESS", "AGE", "LEASE", "EXPIRES", "WAITERS", "VALUE"}}
	for _, l := range list.Locks {
		add := func(state string, c activity.Contender, waiters string) {
			age := output.SecondsCell(c.Age)
			if c.Older {
				age = ">" + age
			}
			rows = append(rows, []string{l.Name, state, c.User, c.Location(), age, c.Lease, output.SecondsCell(c.Remaining), waiters, c.Value})
		}
		state, first := "holds", l.Holder
		if l.Blocker != nil {
			state, first = "blocked by "+l.Blocker.Key, l.Blocker.Contender
		} else if l.Kind == "election" {
			state = "leads"
		}
		add(state, first, fmt.Sprint(l.WaiterCount))
		for _, waiter := range l.Waiters {
			add("waits", waiter, "")
		}
	}
	return printListing(s, "locks or elections", list, rows, list.Count-int64(len(list.Locks)), list.Missing)
}

// listingTimeout allows for many leases, and for members that do not respond.
const listingTimeout = time.Minute

func listingLimitFlag(items string) cli.Flag {
	return &cli.IntFlag{Name: "limit", Value: 1000, Usage: fmt.Sprintf("List at most `N` %s, up to %d", items, activity.MaxLimit)}
}

// listingAction is the action of a command with an optional prefix and a listingLimitFlag.
func listingAction(list connect.Func) cli.ActionFunc {
	return func(c *cli.Context) error {
		if c.NArg() > 1 {
			return cmdline.Errorf("%s takes at most one PREFIX", cmdline.CommandPath(c))
		}
		if limit := c.Int("limit"); limit < 1 || limit > activity.MaxLimit {
			return cmdline.Errorf("--limit %d is not between 1 and %d", limit, activity.MaxLimit)
		}
		return connect.Run(c, output.ListFormats, connect.Choose, connect.TimeoutOr(c, listingTimeout), list)
	}
}

// printListing prints a list, and notes what it lacks.
func printListing(s *connect.Session, items string, list any, rows output.Table, omitted int64, missing []activity.Missing) error {
	rows = output.WithDashes(rows)
	err := s.Out.Print(output.Result{JSON: list, Table: rows, Simple: func(p *output.Printer) {
		if len(rows) == 1 {
			noteNone(s.CLI, items)
			return
		}
		p.Lines(terminal.Table(rows, 0, false))
	}})
	if omitted > 0 {
		terminal.Note(s.CLI, "the list omits %d more: raise --limit, or use a longer prefix", omitted)
	}
	for _, m := range missing {
		terminal.Note(s.CLI, "%s", m)
	}
	return err
}

func noteNone(c *cli.Context, items string) {
	if prefix := c.Args().First(); prefix != "" {
		terminal.Note(c, "no %s begin with %q: omit the prefix to list all", items, prefix)
		return
	}
	terminal.Note(c, "no %s", items)
}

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

func listWatchers(ctx context.Context, s *connect.Session) error {
	list, err := activity.Watchers(ctx, s.ActiveConnection(), s.CLI.Args().First(), s.CLI.Int("limit"))
	if err != nil {
		return err
	}
	rows := output.Table{{"USER", "ADDRESS", "MEMBER", "LAG", "START", "KEYS"}}
	for _, w := range list.Watchers {
		keys := w.Key
		if w.Prefix {
			keys += "*"
		} else if w.RangeEnd != "" {
			keys = fmt.Sprintf("[%s, %s)", w.Key, w.RangeEnd)
		}
		rows = append(rows, []string{w.User, w.Address, w.Member, fmt.Sprint(w.Lag), fmt.Sprint(w.Start), keys})
	}
	return printListing(s, "watches", list, rows, list.Count-int64(len(list.Watchers)), list.Missing)
}
