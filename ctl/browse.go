// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/usertext"
)

// withPrefix runs ls, du or grep. args has the prefix, if there is one.
func withPrefix(c *cli.Context, args []string, call func(s *session, prefix []byte) error) error {
	if len(args) > 1 {
		return usageErrorf("unexpected argument %q: %s takes %s", args[1], c.Command.Name, c.Command.ArgsUsage)
	}
	if c.IsSet("limit") && c.Int64("limit") <= 0 {
		return usageErrorf("invalid --limit %d: use a positive number", c.Int64("limit"))
	}
	return withConnection(c, adminFormats, chooseDialer, func(_ context.Context, s *session) error {
		return call(s, []byte(strings.Join(args, "")))
	})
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
	err := receiveAll(ctx, open, request, func(reply *R) error {
		silence.Stop() // the output may block
		defer silence.Reset(timeoutOr(s.c, scanSilence))
		last = reply
		return handle(reply)
	})
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return last, nil
}

// printEach prints a line for each item, all at once: there may be millions.
func printEach[T any](p *printer, items []T, text func(T) string) error {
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
	return p.printf("%s", strings.Join(lines, "\n"))
}

// printScanned is printEach while a progress line is shown.
func printScanned[T any](p *printer, shown *progress, items []T, text func(T) string) error {
	if len(items) == 0 {
		return nil
	}
	return shown.hideDuring(func() error { return printEach(p, items, text) })
}

// escaped returns a key or value as one line that is safe for a terminal.
func (p *printer) escaped(b []byte) string {
	if p.hex {
		return p.bytes(b)
	}
	return usertext.Printable(string(b))
}

func formatScanned(n int64) string { return humanize.Comma(n) + " keys" }
