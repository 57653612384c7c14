// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/usertext"
)

func lsCommand() *cli.Command {
	return &cli.Command{
		Name:      "ls",
		Usage:     "List one level of keys and folders",
		ArgsUsage: "[PREFIX]",
		Description: `Prints the keys that begin with PREFIX, up to the next "/". To list the contents of a
folder, end PREFIX with "/". Only keys that you may read appear.

Examples:
  cleatctl ls /
  cleatctl ls -l /app/`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "long", Aliases: []string{"l"}, Usage: "Print the size of the value, the revision and the lease before each key"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Print at most `N` keys and folders"},
		},
		Action: func(c *cli.Context) error { return withPrefix(c, c.Args().Slice(), listChildren) },
	}
}

func listChildren(s *session, prefix []byte) error {
	r := &admin.ListRequest{Prefix: prefix, Limit: s.c.Int64("limit")}
	long, shown := s.c.Bool("long"), startProgress(s.c, "listing", formatEntries)
	last, err := receiveScan(s, s.browse().List, r, func(reply *admin.ListResponse) error {
		children := make([]listedChild, len(reply.Children))
		for i, c := range reply.Children {
			children[i] = listedChild{c.Key, c.Folder, c.ValueBytes, c.ModRevision, c.Lease}
		}
		shown.done.Add(int64(len(children)))
		return printScanned(s.out, shown, children, func(c listedChild) string { return c.text(s.out, long) })
	})
	shown.Close()
	switch {
	case err != nil:
		return fmt.Errorf("list the keys: %w", err)
	case len(last.Next) > 0:
		note(s.c, "more keys follow: raise --limit")
	case shown.done.Load() == 0:
		note(s.c, "no keys begin with %q", prefix)
	}
	return nil
}

// listedChild is the JSON form of a key or folder.
type listedChild struct {
	Key      []byte `json:"key"`
	Folder   bool   `json:"folder"`
	Size     int64  `json:"size"`
	Revision int64  `json:"mod_revision,omitempty"`
	Lease    int64  `json:"lease,omitempty"`
}

func (c listedChild) text(p *printer, long bool) string {
	if !long {
		return p.escaped(c.Key)
	}
	size, revision, lease := "-", "-", "-"
	if !c.Folder {
		size, revision = fmt.Sprint(c.Size), fmt.Sprint(c.Revision)
	}
	if c.Lease != 0 {
		lease = hexid.Padded(uint64(c.Lease))
	}
	return fmt.Sprintf("%8s %10s %16s  %s", size, revision, lease, p.escaped(c.Key))
}

// withPrefix runs ls, du or grep. args has the prefix, if there is one.
func withPrefix(c *cli.Context, args []string, call func(s *session, prefix []byte) error) error {
	if len(args) > 1 {
		return usageErrorf("unexpected argument %q: %s takes %s", args[1], c.Command.Name, c.Command.ArgsUsage)
	}
	if c.IsSet("limit") && c.Int64("limit") <= 0 {
		return usageErrorf("invalid --limit %d: use a positive number", c.Int64("limit"))
	}
	s, err := openSession(c, adminFormats, chooseDialer)
	if err != nil {
		return err
	}
	defer s.Close()
	return call(s, []byte(strings.Join(args, "")))
}

func (s *session) browse() admin.BrowseClient { return admin.NewBrowseClient(s.ActiveConnection()) }

// scanSilence is longer than a member lets a running scan wait for its turn.
const scanSilence = 70 * time.Second

// receiveScan passes each response to handle, and returns the last. The timeout applies to
// the wait for each response, not to the whole scan.
func receiveScan[Q, R any](s *session, open func(context.Context, Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error), request Q, handle func(*R) error) (*R, error) {
	ctx, cancel := context.WithCancelCause(s.c.Context)
	defer cancel(nil)
	silence := time.AfterFunc(s.c.Duration("command-timeout"), func() { cancel(context.DeadlineExceeded) })
	defer silence.Stop()
	last := new(R)
	stream, err := open(ctx, request)
	for err == nil {
		var reply *R
		if reply, err = stream.Recv(); errors.Is(err, io.EOF) {
			return last, nil
		} else if err != nil {
			break
		}
		silence.Stop() // the output may block
		last, err = reply, handle(reply)
		silence.Reset(timeoutOr(s.c, scanSilence))
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nil, err
}

// printScanned prints a line for each item, all at once: there may be millions.
func printScanned[T any](p *printer, shown *progress, items []T, text func(T) string) error {
	if len(items) == 0 {
		return nil
	}
	lines := make([]string, len(items))
	for i, item := range items {
		if p.format != jsonFormat {
			lines[i] = text(item)
			continue
		}
		raw, err := json.Marshal(item)
		if err != nil {
			return fmt.Errorf("write as JSON: %w", err)
		}
		lines[i] = string(raw)
	}
	return shown.hideDuring(func() error { return p.printf("%s", strings.Join(lines, "\n")) })
}

// escaped returns a key or value as one line that is safe for a terminal.
func (p *printer) escaped(b []byte) string {
	if p.hex {
		return p.bytes(b)
	}
	return usertext.Printable(string(b))
}

func formatScanned(n int64) string { return humanize.Comma(n) + " keys" }
