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
