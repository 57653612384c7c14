// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
)

func historyCommand() *cli.Command {
	return &cli.Command{
		Name:      "history",
		Usage:     "Show who changed keys, and when",
		ArgsUsage: "KEY [RANGE_END]",
		Description: `Prints a line for each change, newest first: revision, time, user, what happened, the
size of the value, and the key. The history goes back as far as the cluster keeps
revisions, by default one day.

Examples:
  cleatctl history foo --values
  cleatctl history --prefix /app/ --limit 20
  cleatctl history --prefix /app/ --since '2 hours ago'`,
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
		return usageErrorf("invalid --limit %d: use a positive number", c.Int64("limit"))
	}
	since, err := pointFromFlag(c, "since")
	if err != nil {
		return err
	}
	return withConnection(c, adminFormats, chooseDialer, func(ctx context.Context, s *session) error {
		r := &admin.ChangesRequest{Key: []byte(key), RangeEnd: []byte(end), Limit: c.Int64("limit"), Values: c.Bool("values")}
		if r.Since, err = s.firstSince(ctx, since); err != nil {
			return err
		}
		shown, oldest, err := s.printHistory(ctx, r)
		if err != nil {
			return fmt.Errorf("read the history: %w", err)
		}
		if shown == 0 && end == "" && s.isPrefix(ctx, key) {
			note(c, "%s has no changes, but other keys begin with it: add --prefix", quoteField(key))
		}
		if r.Limit > 0 && shown == r.Limit || r.Since > oldest.Revision {
			return nil
		}
		note(c, "the history begins at %v%s", oldest, s.lastChangeBefore(ctx, key, end, shown))
		return nil
	})
}

// firstSince returns the first revision after a time or a backup, or the given one. It
// returns 0 for a nil point.
func (s *session) firstSince(ctx context.Context, p *pointInTime) (int64, error) {
	if p == nil {
		return 0, nil
	}
	if p.time.IsZero() {
		return p.revision, nil
	}
	at, err := s.locate(ctx, p)
	return at.Revision + 1, err
}

// isPrefix reports whether longer keys that begin with key exist, or have a history.
func (s *session) isPrefix(ctx context.Context, key string) bool {
	ctx, cancel := withTimeout(ctx, s.c)
	defer cancel()
	from, end := key+"\x00", clientv3.GetPrefixRangeEnd(key)
	if reply, err := s.Get(ctx, from, clientv3.WithRange(end), clientv3.WithKeysOnly(), clientv3.WithLimit(1)); err != nil || len(reply.Kvs) > 0 {
		return err == nil
	}
	stream, err := admin.NewHistoryClient(s.ActiveConnection()).Changes(ctx, &admin.ChangesRequest{Key: []byte(from), RangeEnd: []byte(end), Limit: 1})
	for err == nil {
		var reply *admin.ChangesResponse
		if reply, err = stream.Recv(); len(reply.GetChanges()) > 0 {
			return true
		}
	}
	return false
}

// lastChangeBefore explains why an existing key has no history.
func (s *session) lastChangeBefore(ctx context.Context, key, end string, shown int64) string {
	if shown > 0 || end != "" {
		return ""
	}
	ctx, cancel := withTimeout(ctx, s.c)
	defer cancel()
	reply, err := s.Get(ctx, key, clientv3.WithKeysOnly())
	if err != nil || len(reply.Kvs) == 0 {
		return ""
	}
	return fmt.Sprintf("; %s was last changed before, at revision %d", quoteField(key), reply.Kvs[0].GetModRevision())
}

// printHistory prints the changes as they arrive. It returns their number and the
// oldest revision that the cluster keeps.
func (s *session) printHistory(ctx context.Context, r *admin.ChangesRequest) (shown int64, oldest moment, err error) {
	err = receiveAll(ctx, admin.NewHistoryClient(s.ActiveConnection()).Changes, r, func(reply *admin.ChangesResponse) error {
		if reply.GetOldest() != nil {
			oldest = momentOf(reply.GetOldest())
		}
		shown += int64(len(reply.GetChanges()))
		return printEach(s.out, mapped(reply.GetChanges(), changeOf), func(k keyChange) string { return k.text(s.out.hex, r.Values) })
	})
	return shown, oldest, err
}

// keyChange is the JSON form of a change, printed on one line. Keys and values are
// in base64, as in the other commands.
type keyChange struct {
	moment
	User   string `json:"user,omitempty"`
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
		moment: momentOf(c.GetAt()), User: c.GetUser(), Change: what,
		Key: c.GetKey(), Size: c.GetSize(), Value: c.GetValue(), Lease: c.GetLease(),
	}
}

func (k keyChange) text(hex, values bool) string {
	when, user, size := "-", "-", "-"
	if !k.Time.IsZero() {
		when = formatTime(k.Time)
	}
	if k.User != "" {
		user = quoteField(k.User)
	}
	if k.Change == "put" {
		size = fmt.Sprint(k.Size)
	}
	format := func(b []byte) string { return quoteField(string(b)) }
	if hex {
		format = func(b []byte) string { return fmt.Sprintf("%x", b) }
	}
	line := fmt.Sprintf("%-8d %-19s %-12s %-6s %8s  %s", k.Revision, when, user, k.Change, size, format(k.Key))
	if values && k.Change == "put" {
		line += " = " + format(k.Value)
	}
	return line
}
