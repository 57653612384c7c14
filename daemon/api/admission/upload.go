// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// A client can send only streamWindow of a request before its handler asks for it. So larger
// requests take turns, and a burst of them waits in its clients instead of being refused:
//
//	size known ── wait for its connection ── wait for a turn ── receive ── handle
//	                       └──────────────────────────────────────────┘
//	                                                └─────────────────────────────┘
//
// A connection gets turns only for what its own window lets it send at once, so a slow one cannot
// take all. Turns reserve no memory, and a request is admitted like any other. So the limit is safe
// to waive: a turn expires after uploadTurn, and requests skip the queue when too many wait.
//
// The price: a slow link keeps its turn until it expires. So a burst of slow uploads delays the large
// requests of the same user, by uploadTurn for each 24th of the memory that is ahead of them.
const (
	streamWindow = 128 << 10
	uploadTurn   = 2 * time.Second
)

// Receive is [budget.Call.Receive] for the request of a unary call, in its turn. c need not
// be identified yet.
func (a *Controller) Receive(ctx context.Context, c *Caller, call *budget.Call, receive func() error) error {
	size := call.AwaitSize() - budget.MessagePrefixBytes
	// A small request needs no turn, and one that is too large will be refused.
	if size <= streamWindow || size > min(int64(a.LargestRequest()), a.maxMessageBytes.Load()) {
		return call.Receive(receive)
	}
	return call.Receive(func() error { // which also interrupts the wait if a frame has no room
		received, err := a.awaitUpload(ctx, c, size)
		if err != nil {
			return status.FromContextError(err).Err()
		}
		defer received()
		return receive()
	})
}

// awaitUpload returns the function to call when the request has arrived. The turn lasts until
// ctx is done, or the caller is delayed.
func (a *Controller) awaitUpload(ctx context.Context, c *Caller, size int64) (received func(), _ error) {
	defer a.waitingUploads.Add(-1)
	if a.waitingUploads.Add(1)*(callBytes+streamWindow) > a.memory.Size(budget.Requests)/3 {
		return func() {}, nil // the turns need another third
	}
	from, _ := connPeer(ctx) // the handler reports a refusal
	sending, part := from.usage.sending, min(size, RequestWindow)
	if err := sending.Acquire(ctx, part); err != nil {
		return nil, err
	}
	received = sync.OnceFunc(func() { sending.Release(part) })
	if !a.uploads.TryAcquire(size) {
		if err := a.uploads.Acquire(ctx, FairClient{User: from.Identity.Name, Conn: from.usage}, size); err != nil {
			received()
			return nil, err
		}
	}
	turn, cancel := context.WithTimeout(ctx, a.limits.Load().UploadTurn)
	c.endUpload.Store(&cancel)
	context.AfterFunc(turn, func() {
		cancel()
		received()
		a.uploads.Release(size)
	})
	return received, nil
}
