// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

// lifecycle tells the parts of a member that it is stopping, and why.
type lifecycle struct {
	failure  atomic.Pointer[error] // why the member acknowledges nothing any more; set by core.fail
	stopping chan struct{}         // closed by the first of core.fail and Shutdown
	stopOnce sync.Once

	callCtx     context.Context // of all calls to other members; canceled with stopping
	cancelCalls context.CancelFunc
	calls       sync.WaitGroup // goroutines that call other members
	work        sync.WaitGroup // the other goroutines, except handleRefusals
}

func newLifecycle() *lifecycle {
	l := &lifecycle{stopping: make(chan struct{})}
	l.callCtx, l.cancelCalls = context.WithCancel(context.Background())
	return l
}

// halt wakes everybody who waits for raft.
func (l *lifecycle) halt() {
	l.stopOnce.Do(func() {
		close(l.stopping)
		l.cancelCalls()
	})
}

func (l *lifecycle) failed() error {
	if err := l.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// checkRunning returns stoppedError if the member is stopping or has failed:
// hraft may still call it the leader for a moment.
func (l *lifecycle) checkRunning() error {
	select {
	case <-l.stopping:
		return l.stoppedError()
	default:
		return nil
	}
}

// stoppedError is the error of requests that come too late.
func (l *lifecycle) stoppedError() error {
	switch err := l.failed(); {
	case err == nil:
		return ErrStopped
	case errors.Is(err, ErrSalvaging):
		return err
	default:
		return fmt.Errorf("%w: %w", ErrStopped, err)
	}
}

// untilStopped returns a context that is canceled when the node stops, too.
func (l *lifecycle) untilStopped(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	release := context.AfterFunc(l.callCtx, cancel)
	return ctx, func() { release(); cancel() }
}
