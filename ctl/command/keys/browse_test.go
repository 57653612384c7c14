// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"flag"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// delayedScan has one response after each delay.
type delayedScan struct {
	grpc.ClientStream
	canceled <-chan struct{}
	delays   []time.Duration
}

func (s *delayedScan) Recv() (*int, error) {
	if len(s.delays) == 0 {
		return nil, io.EOF
	}
	select {
	case <-s.canceled:
		return nil, context.Canceled
	case <-time.After(s.delays[0]):
		s.delays = s.delays[1:]
		return new(int), nil
	}
}

func TestReceiveScan_TimesOutOnlyWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		flags := flag.NewFlagSet("", flag.ContinueOnError)
		flags.Duration("command-timeout", 5*time.Second, "")
		s := &connect.Session{CLI: cli.NewContext(cli.NewApp(), flags, nil)}
		open := func(ctx context.Context, delays []time.Duration, _ ...grpc.CallOption) (grpc.ServerStreamingClient[int], error) {
			return &delayedScan{canceled: ctx.Done(), delays: delays}, nil
		}
		slowOutput := func(*int) error { time.Sleep(time.Hour); return nil }
		for delays, want := range map[[3]time.Duration]error{
			{time.Second, time.Minute, time.Minute}: nil,
			{time.Minute}:                           context.DeadlineExceeded,
			{time.Second, time.Hour}:                context.DeadlineExceeded,
		} {
			if _, err := receiveScan(s, open, delays[:], slowOutput); !errors.Is(err, want) {
				t.Errorf("%v: got %v, want %v", delays, err, want)
			}
		}
	})
}

func TestBrowse_ExplainsAnOlderMember(t *testing.T) {
	socket := new(ctltest.Admin).Open(t)
	for _, command := range []string{"ls", "du", "grep"} {
		if code, _, stderr := ctltest.Run(t, command, "a", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "older version") {
			t.Errorf("%s: exit code %d, %s", command, code, stderr)
		}
	}
}
