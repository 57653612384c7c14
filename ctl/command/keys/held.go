// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"sync"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/shell"
	"github.com/cleatd/cleat/ctl/terminal"
)

var errWaitedTooLong = errors.New("--timeout has passed")

// heldLease is a lease that is kept alive while lock or elect runs.
type heldLease struct {
	*connect.Session
	lease    *concurrency.Session
	renewer  *renewer
	deadline time.Time // for the acquisition; zero: none
}

// withLease grants a lease of --ttl and keeps it alive while act runs. A signal cancels
// act's context, but not the lease, so that act can still release it.
func withLease(c *cli.Context, act func(context.Context, *heldLease) error) error {
	ttl := c.Int("ttl")
	if ttl < 1 {
		return cmdline.Errorf("--ttl is at least 1 second, not %d", ttl)
	}
	choose := func(c *cli.Context) (connect.Dialer, error) {
		d, err := connect.Choose(c)
		d.MaxBackoff = time.Second // a holder must be back in time to renew
		return d, err
	}
	return connect.WithConnection(c, output.KeyFormats, choose, func(ctx context.Context, s *connect.Session) error {
		ctx, stop := signal.NotifyContext(ctx, shell.JobSignals()...)
		defer stop()
		h := &heldLease{Session: s, deadline: acquisitionDeadline(c)}
		granting, cancel := h.untilDeadline(ctx)
		defer cancel()
		sent := time.Now()
		granted, err := s.Grant(granting, int64(ttl))
		if err != nil {
			return fmt.Errorf("grant a lease: %w", connect.Interrupted(ctx, err))
		}
		h.lease, err = concurrency.NewSession(s.Client, concurrency.WithTTL(ttl), concurrency.WithLease(granted.ID))
		if err != nil {
			return fmt.Errorf("keep lease %016x alive: %w", uint64(granted.ID), err)
		}
		h.lease.Orphan() // the renewer replaces its keep-alive
		h.renewer = newRenewer(pb.NewLeaseClient(s.ActiveConnection()), granted, sent)
		stopRenewing := connect.InBackground(c.Context, h.renewer.run)
		defer stopRenewing()
		return act(ctx, h)
	})
}

// acquisitionDeadline applies --timeout. Even a single try needs time for its requests.
func acquisitionDeadline(c *cli.Context) time.Time {
	switch {
	case !c.IsSet("timeout"):
		return time.Time{}
	case c.Duration("timeout") == 0:
		return time.Now().Add(c.Duration("command-timeout"))
	}
	return time.Now().Add(c.Duration("timeout"))
}

func (h *heldLease) untilDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if h.deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, h.deadline)
}

// queue calls take, which waits for a lock or an election, until a signal or the deadline.
func (h *heldLease) queue(ctx context.Context, take func(context.Context) error) error {
	waiting, cancel := h.untilDeadline(ctx)
	defer cancel()
	// A canceled take deletes its key without a deadline. During an outage, only closing
	// the connection makes it return.
	stopWatchdog := connect.InBackground(h.CLI.Context, func(taking context.Context) {
		select {
		case <-waiting.Done():
		case <-taking.Done():
			return
		}
		select {
		case <-time.After(h.CLI.Duration("command-timeout")):
			h.Close()
		case <-taking.Done():
		}
	})
	err := take(waiting)
	stopWatchdog()
	switch {
	case err == nil:
		return h.renewer.awaitRecovery(ctx)
	case errors.Is(err, concurrency.ErrSessionExpired):
		return errors.New("the place in the queue was lost, because its lease expired or was revoked: run the command again")
	case errors.Is(waiting.Err(), context.DeadlineExceeded) && h.CLI.Duration("timeout") > 0:
		return errWaitedTooLong
	}
	return connect.Interrupted(ctx, err)
}

// hold prints a key of the lease, and waits for a signal or the loss of the key.
func (h *heldLease) hold(ctx context.Context, key string) error {
	if err := h.printKey(ctx, key); err != nil {
		return err
	}
	if err := h.awaitLoss(ctx, key); err != nil {
		return err
	}
	terminal.Note(h.CLI, "interrupted, releasing %s", key)
	return nil
}

func (h *heldLease) printKey(ctx context.Context, key string) error {
	response, err := h.Get(ctx, key)
	if err != nil {
		return err
	}
	if len(response.Kvs) == 0 {
		return errors.New("the lock key " + key + " was deleted immediately")
	}
	return h.Out.Print(getResult((*pb.RangeResponse)(response)))
}

// awaitLoss says why the next client may now get the lock or election that key holds. It
// returns nil if ctx is done first.
func (h *heldLease) awaitLoss(ctx context.Context, key string) error {
	held, lose := context.WithCancel(ctx)
	defer lose()
	stopWatch := connect.InBackground(held, func(ctx context.Context) { h.reportDeletion(ctx, key, lose) })
	defer stopWatch()

	err := h.renewer.awaitExpiry(held)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		return fmt.Errorf("%s was lost: %w", key, err)
	}
	return fmt.Errorf("%s was lost: its lease expired or was revoked, or the key was deleted", key)
}

// reportDeletion calls deleted when key is deleted, and returns when ctx is done.
//
// It reads the key and starts a new watch at intervals. The watches share one stream, which can
// hang at one member while the others confirm the renewals; a later read then finds the deletion.
// The attempts overlap, so that a slow link has time for each.
func (h *heldLease) reportDeletion(ctx context.Context, key string, deleted func()) {
	lifetime := min(h.renewer.ttl, 30*time.Second)
	var watches sync.WaitGroup
	defer watches.Wait()
	for {
		watches.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, lifetime)
			defer cancel()
			if h.watchForDeletion(ctx, key) {
				deleted()
			}
		})
		select {
		case <-ctx.Done():
			return
		case <-time.After(lifetime / 3):
		}
	}
}

// watchForDeletion reports whether key is deleted before ctx is done or a request fails.
func (h *heldLease) watchForDeletion(ctx context.Context, key string) bool {
	current, err := h.Get(ctx, key, clientv3.WithCountOnly())
	if err != nil {
		return false
	}
	if current.Count == 0 {
		return true
	}
	for response := range h.Watch(ctx, key, clientv3.WithRev(current.Header.Revision+1), clientv3.WithFilterPut()) {
		if len(response.Events) > 0 {
			return true
		}
	}
	return false
}

// release revokes the lease and thereby deletes its key.
func (h *heldLease) release(name string) error {
	ctx, cancel := context.WithTimeout(h.CLI.Context, min(h.renewer.ttl, connect.TimeoutAtLeast(h.CLI, 10*time.Second)))
	defer cancel()
	_, err := h.Revoke(ctx, h.lease.Lease())
	if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return fmt.Errorf("release %s, which otherwise expires with lease %016x: %w", name, uint64(h.lease.Lease()), err)
	}
	return nil
}
