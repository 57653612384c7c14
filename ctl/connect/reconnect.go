// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"

	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/onecluster"
)

// Lasting is the session of a command that outlasts a member, but stays with its cluster.
type Lasting struct {
	*Session
	pin *onecluster.Pin
}

// OpenLater returns a session that connects when it is used, and again whenever the
// connection is lost. The caller closes it.
func OpenLater(c *cli.Context) (*Lasting, error) {
	out, d, err := Prepare(c, output.AdminFormats, Choose)
	if err != nil {
		return nil, err
	}
	d.Pin, d.MaxBackoff = onecluster.NewPin(), 10*time.Second
	config, err := d.config(c)
	if err != nil {
		return nil, err
	}
	opened, err := clientv3.New(config)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, d.explainUnreachable(c, err)
	}
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	return &Lasting{&Session{Client: opened, Out: out, CLI: c}, d.Pin}, nil
}

// Stay calls work, and calls it again after the cluster was restored or recovered, or another
// has taken over from it. If an unrelated cluster responds, it cancels work and returns a
// [onecluster.ChangedError].
func (s *Lasting) Stay(ctx context.Context, work func(context.Context) error) error {
	resumed := false
	err := s.pin.Run(ctx, s.ActiveConnection(), onecluster.SharesHistory, func(ctx context.Context) error {
		if resumed {
			terminal.Note(s.CLI, "the cluster has another ID, as after a restore, a recovery or a take-over: resuming there")
		}
		resumed = true
		defer InBackground(ctx, func(ctx context.Context) { s.pin.LearnLineage(ctx, s.ActiveConnection()) })()
		return work(ctx)
	})
	if errors.As(err, new(onecluster.ChangedError)) {
		return fmt.Errorf("%w, and records no recovery, restore or take-over of it: "+
			"check with cleatctl status whether it is the right cluster, and then start the command again", err)
	}
	return err
}

// ReportConnection reports when there is no connection for longer than a request may take,
// and when there is one again.
func ReportConnection(ctx context.Context, c *cli.Context, conn *grpc.ClientConn) {
	for ctx.Err() == nil {
		limited, cancel := WithTimeout(ctx, c)
		connected := WaitReady(limited, conn, "") == nil
		cancel()
		if !connected && ctx.Err() == nil {
			terminal.Note(c, "no connection to the cluster: trying again until there is one")
			if WaitReady(ctx, conn, "") == nil {
				terminal.Note(c, "connected to the cluster again")
			}
		}
		conn.WaitForStateChange(ctx, connectivity.Ready)
	}
}

func limitBackoff(longest, connectTimeout time.Duration) grpc.DialOption {
	delays := backoff.DefaultConfig
	delays.MaxDelay = longest
	return grpc.WithConnectParams(grpc.ConnectParams{Backoff: delays, MinConnectTimeout: connectTimeout})
}
