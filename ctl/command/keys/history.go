// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

func historyCommand() *cli.Command {
	return &cli.Command{
		Name:      "history",
		Usage:     "Show who changed keys, and when",
		ArgsUsage: "KEY [RANGE_END]",
		Description: `Prints a line for each change, newest first: revision, time, user, what happened, the
size of the value, and the key. If the user's certificate is from an outside CA, the line
ends with its issuer. The history goes back as far as the cluster keeps revisions, by
default one day. To take a change back, use "cleatctl undo" with the revision before it.

Examples:
  cleatctl history foo --values
  cleatctl history --prefix /app/ --limit 20
  cleatctl history --prefix '' --since '2 hours ago'    # all keys`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "prefix", Usage: "Show all keys that begin with KEY"},
			&cli.BoolFlag{Name: "values", Usage: "Print the values too"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Print at most `N` changes"},
			&cli.StringFlag{Name: "since", Usage: "Only changes since `TIME` or a revision, such as '2 hours ago', 14:00 or 245"},
		},
		Action: history,
	}
}

func history(c *cli.Context) error {
	key, end, err := keyRange(c)
	if err != nil {
		return err
	}
	if c.Int64("limit") < 0 {
		return cmdline.Errorf("invalid --limit %d: use a positive number", c.Int64("limit"))
	}
	since, err := connect.PointFromFlag(c, "since")
	if err != nil {
		return err
	}
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, func(ctx context.Context, s *connect.Session) error {
		r := &admin.ChangesRequest{Key: []byte(key), RangeEnd: []byte(end), Limit: c.Int64("limit"), Values: c.Bool("values")}
		r.Since, err = firstSince(ctx, s, since)
		if err != nil {
			return err
		}
		shown, oldest, err := printHistory(ctx, s, r)
		if err != nil {
			return fmt.Errorf("read the history: %w", err)
		}
		if shown == 0 {
			noteNoChanges(s, selection{key, end}, r.Since)
		}
		if r.Limit > 0 && shown == r.Limit || r.Since > oldest.Revision {
			return nil
		}
		terminal.Note(c, "the history begins at %v%s", oldest, lastChangeBefore(ctx, s, key, end, shown))
		return nil
	})
}

// noteNoChanges explains an empty history. since is its first revision, or 0.
func noteNoChanges(s *connect.Session, keys selection, since int64) {
	switch {
	case keys.needsPrefix(s, hasKeysOrHistory):
		terminal.Note(s.CLI, "%s has no changes, but other keys begin with it: add --prefix", output.QuoteField(keys.key))
	case !hasKeysOrHistory(s, keys):
		keys.noteAbsence(s, hasKeysOrHistory)
	case since > 0:
		terminal.Note(s.CLI, "no changes from revision %d on: use an earlier --since, or none", since)
	}
}

// firstSince returns the first revision after a time or a backup, or the given one. It
// returns 0 for the whole history.
func firstSince(ctx context.Context, s *connect.Session, p *connect.Point) (int64, error) {
	if p == nil {
		return 0, nil
	}
	if p.Time.IsZero() {
		return p.Revision, nil
	}
	first, lastUntimed, err := connect.FirstAfter(ctx, s, p)
	if lastUntimed > 1 { // revision 1 is the empty store
		terminal.Note(s.CLI, "the changes up to revision %d have no time, and may be older than %s: "+
			"to omit them, use --since %d", lastUntimed, connect.FormatTime(p.Time), lastUntimed+1)
	}
	return first, err
}

// lastChangeBefore explains why an existing key has no history.
func lastChangeBefore(ctx context.Context, s *connect.Session, key, end string, shown int64) string {
	if shown > 0 || end != "" {
		return ""
	}
	ctx, cancel := connect.WithTimeout(ctx, s.CLI)
	defer cancel()
	response, err := s.Get(ctx, key, clientv3.WithKeysOnly())
	if err != nil || len(response.Kvs) == 0 {
		return ""
	}
	return fmt.Sprintf("; %s was last changed before, at revision %d", output.QuoteField(key), response.Kvs[0].GetModRevision())
}

// printHistory prints the changes as they arrive. It returns their number and the
// oldest revision that the cluster keeps.
func printHistory(ctx context.Context, s *connect.Session, r *admin.ChangesRequest) (shown int64, oldest connect.Moment, err error) {
	width := len("REVISION")
	err = connect.ReceiveAll(ctx, admin.NewHistoryClient(s.ActiveConnection()).Changes, r, func(response *admin.ChangesResponse) error {
		if response.GetOldest() != nil {
			oldest = connect.MomentOf(response.GetOldest())
		}
		changes := output.Map(response.GetChanges(), changeOf)
		if shown == 0 && len(changes) > 0 && s.Out.ForPerson() {
			width = max(width, len(fmt.Sprint(changes[0].Revision))) // the first is the highest
			s.Out.SetHeading(fmt.Sprintf(changeColumns, width, "REVISION", "TIME", "USER", "CHANGE", "SIZE", "KEY"))
		}
		shown += int64(len(changes))
		return output.PrintEach(s.Out, changes, func(k keyChange) string { return k.text(width, s.Out.Hex, r.Values) })
	})
	return shown, oldest, err
}

// keyChange is the JSON form of a change, printed on one line. Keys and values are
// in base64, as in the other commands.
type keyChange struct {
	connect.Moment
	User   string `json:"user,omitempty"`
	Issuer string `json:"issuer,omitempty"`
	Change string `json:"change"` // put, delete or expire
	Key    []byte `json:"key"`
	Size   int64  `json:"size"`
	Value  []byte `json:"value,omitempty"`
	Lease  int64  `json:"lease,omitempty"`
}

func changeOf(c *admin.Change) keyChange {
	what := "put"
	switch {
	case c.GetExpired():
		what = "expire"
	case c.GetDeleted():
		what = "delete"
	}
	return keyChange{
		Moment: connect.MomentOf(c.GetAt()), User: c.GetUser(), Issuer: c.GetIssuer(), Change: what,
		Key: c.GetKey(), Size: c.GetSize(), Value: c.GetValue(), Lease: c.GetLease(),
	}
}

const changeColumns = "%-*s %-19s %-12s %-6s %8s  %s"

func (k keyChange) text(revisionWidth int, hex, values bool) string {
	when, user, size := "-", "-", "-"
	if !k.Time.IsZero() {
		when = connect.FormatTime(k.Time)
	}
	if k.User != "" {
		user = output.QuoteField(k.User)
	}
	if k.Change == "put" {
		size = fmt.Sprint(k.Size)
	}
	format := func(b []byte) string { return output.QuoteField(string(b)) }
	if hex {
		format = func(b []byte) string { return fmt.Sprintf("%x", b) }
	}
	line := fmt.Sprintf(changeColumns, revisionWidth, fmt.Sprint(k.Revision), when, user, k.Change, size, format(k.Key))
	if values && k.Change == "put" {
		line += " = " + format(k.Value)
	}
	if k.Issuer != "" {
		line += "  issuer=" + output.QuoteField(k.Issuer)
	}
	return line
}
