// SPDX-License-Identifier: Apache-2.0

// Package accept accepts connections, and finds out what a server must know before it
// serves one: who is calling, and whether the caller speaks HTTP/2.
//
// It decides nothing: packages api and agent do.
package accept

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

// retryDelay keeps a process without free file descriptors from spinning.
const retryDelay = 50 * time.Millisecond

// Next returns a listener's next connection. After a temporary error, as when file
// descriptors have run out, it calls onRetry and tries again until ctx is done.
func Next(ctx context.Context, l net.Listener, onRetry func(error)) (net.Conn, error) {
	for {
		c, err := l.Accept()
		if err == nil {
			return c, nil
		}
		//lint:ignore SA1019 vague in general; accept is what it was made for
		if e, ok := errors.AsType[net.Error](err); !ok || !e.Temporary() || ctx.Err() != nil {
			return nil, fmt.Errorf("accept at %s: %w", l.Addr(), err)
		}
		onRetry(err)
		_ = backoff.Sleep(ctx, retryDelay) // the next failure checks ctx
	}
}
