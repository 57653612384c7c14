// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/raft"
)

// deadlines limit how long a request waits for consensus. A timer for each
// request would be a measurable part of a small write, so requests that start
// within deadlineGrain share a context.
type deadlines struct {
	lifetime context.Context // canceled by Stop
	timeout  time.Duration

	current atomic.Pointer[sharedDeadline]
	mu      sync.Mutex // held to replace current
}

// sharedDeadline is the context of all requests that start until sharedUntil.
type sharedDeadline struct {
	ctx         context.Context
	cancel      context.CancelFunc
	sharedUntil time.Time
}

const deadlineGrain = 100 * time.Millisecond

// context returns the context to wait in: the request's own if that expires
// earlier. If the client disconnects, the wait goes on, because the proposal
// cannot be recalled.
func (d *deadlines) context(ctx context.Context, now time.Time) context.Context {
	if deadline, has := ctx.Deadline(); has && deadline.Before(now.Add(d.timeout)) {
		return ctx
	}
	if m := d.current.Load(); m != nil && now.Before(m.sharedUntil) {
		return m.ctx
	}
	return d.renew(now)
}

func (d *deadlines) renew(now time.Time) context.Context {
	d.mu.Lock()
	defer d.mu.Unlock()
	if m := d.current.Load(); m != nil && now.Before(m.sharedUntil) {
		return m.ctx
	}
	ctx, cancel := context.WithDeadline(d.lifetime, now.Add(d.timeout+deadlineGrain))
	d.current.Store(&sharedDeadline{ctx, cancel, now.Add(deadlineGrain)})
	return ctx
}

// waitError tells the client why a wait was canceled: its own deadline has
// passed, the cluster took too long, or the server is stopping.
func (d *deadlines) waitError(ctx context.Context, err error) error {
	if err == nil || !(errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)) {
		return err
	}
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case d.lifetime.Err() != nil:
		return admission.ErrStopping
	}
	return rpctypes.ErrGRPCTimeout
}

// leaderWaitError is waitError for requests that only the leader can serve. If
// there was no leader, it says so, as etcd does.
func (d *deadlines) leaderWaitError(ctx context.Context, err error) error {
	translated := d.waitError(ctx, err)
	if errors.Is(err, raft.ErrNoLeader) && errors.Is(translated, rpctypes.ErrGRPCTimeout) {
		return rpctypes.ErrGRPCNoLeader
	}
	return translated
}
