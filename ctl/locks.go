// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/internal/activity"
	"github.com/cleatd/cleat/ctl/internal/locks"
	"github.com/cleatd/cleat/ctl/layout"
)

func locksCommand() *cli.Command {
	return &cli.Command{
		Name:      "locks",
		Usage:     "List locks and elections with their holders and waiters",
		ArgsUsage: "[PREFIX]",
		Description: `Lists those of cleatctl and etcdctl, of the Lock and Election APIs, and of the Go
client's package concurrency. It is for administrators.

Waiters follow their holder, in order. AGE is the time since the client asked for the
lock, and EXPIRES what remains of its lease. "cleatctl lease revoke LEASE" frees a lock.

Examples:
  cleatctl locks
  cleatctl locks /jobs/ -w json`,
		Flags:  []cli.Flag{listingLimitFlag("locks")},
		Action: listingAction(listLocks),
	}
}

func listLocks(ctx context.Context, s *session) error {
	list, err := locks.List(ctx, s.ActiveConnection(), s.c.Args().First(), s.c.Int("limit"))
	if err != nil {
		return err
	}
	rows := table{{"NAME", "STATE", "USER", "ADDRESS", "AGE", "LEASE", "EXPIRES", "WAITERS", "VALUE"}}
	for _, l := range list.Locks {
		add := func(state string, c locks.Contender, waiters string) {
			age := secondsCell(c.Age)
			if c.Older {
				age = ">" + age
			}
			rows = append(rows, []string{l.Name, state, c.User, c.Location(), age, c.Lease, secondsCell(c.Remaining), waiters, c.Value})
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
	return s.printListing("locks or elections", list, rows, list.Count-int64(len(list.Locks)), list.Missing)
}

// listingTimeout allows for many leases, and for members that do not respond.
const listingTimeout = time.Minute

func listingLimitFlag(items string) cli.Flag {
	return &cli.IntFlag{Name: "limit", Value: 1000, Usage: fmt.Sprintf("List at most `N` %s, up to %d", items, activity.MaxLimit)}
}

// listingAction is the action of a command with an optional prefix and a listingLimitFlag.
func listingAction(list sessionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if c.NArg() > 1 {
			return usageErrorf("%s takes at most one PREFIX", commandPath(c))
		}
		if limit := c.Int("limit"); limit < 1 || limit > activity.MaxLimit {
			return usageErrorf("--limit %d is not between 1 and %d", limit, activity.MaxLimit)
		}
		return runSession(c, listFormats, chooseDialer, timeoutOr(c, listingTimeout), list)
	}
}

// printListing prints a list, and notes what it lacks.
func (s *session) printListing(items string, list any, rows table, omitted int64, missing []activity.Missing) error {
	rows = withDashes(rows)
	err := s.out.print(printable{json: list, table: rows, simple: func(p *printer) {
		if len(rows) == 1 {
			note(s.c, "no %s", items)
			return
		}
		p.lines(layout.Table(rows, 0, false))
	}})
	if omitted > 0 {
		note(s.c, "the list omits %d more: raise --limit, or use a longer prefix", omitted)
	}
	for _, m := range missing {
		note(s.c, "%s", m)
	}
	return err
}

// withDashes fills the empty cells.
func withDashes(rows table) table {
	for _, row := range rows {
		for i := range row {
			row[i] = cmp.Or(row[i], "-")
		}
	}
	return rows
}

// secondsCell formats a duration, which is unknown if it is negative.
func secondsCell(seconds int64) string {
	if seconds < 0 {
		return ""
	}
	return (time.Duration(seconds) * time.Second).String()
}
