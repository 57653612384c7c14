// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// Connections, streams, watchers, waiting contenders and leases hold memory for as long as
// their client likes, so nobody can wait for it: what does not fit is refused.
const (
	connBytes       = 32 << 10
	openStreamBytes = 24 << 10
	// WatcherBytes is the memory of a watcher without its keys, plus 50 %: its many small objects
	// fragment the heap, and slow down the garbage collector while other garbage piles up.
	WatcherBytes = 608
	// WatcherSlotBytes is the memory that a canceled watcher leaves allocated in the maps of its
	// stream, which never shrink.
	WatcherSlotBytes = 64
	// openRequestCopies is how many copies of an open call's request may be in memory:
	// a lock's name is also in its key, its range and its cursor.
	openRequestCopies = 8
)

// ErrTooManyOpen refuses a stream, a watcher or a waiting call.
var ErrTooManyOpen = status.Error(codes.ResourceExhausted,
	"cleat: too many watchers, streams and waiting calls for this member's memory: close some, use shorter keys, or raise memory-bytes")

// Holding is the memory of one open call or HTTP request. Unless a method says otherwise, it
// is in the pool of sessions. Its methods may be called concurrently, and after Close.
type Holding struct {
	memory    *budget.Account
	admission *Controller
}

func newHolding(from *Peer) *Holding {
	return &Holding{from.usage.memory.Part(), from.usage.admission}
}

// Grow reserves n more bytes, or fails with ErrTooManyOpen.
func (h *Holding) Grow(n int64) error { return h.take(budget.Large, n) }

func (h *Holding) take(r budget.Rank, n int64) error {
	if !h.memory.Take(budget.Sessions, r, n) {
		return h.admission.shed.refuse(shedOpen, ErrTooManyOpen)
	}
	return nil
}

// Shrink releases n bytes.
func (h *Holding) Shrink(n int64) { h.memory.Give(budget.Sessions, n) }

// HoldRequest reserves the memory of a request that stays with its open call.
func (h *Holding) HoldRequest(bytes int) error {
	return h.take(budget.Medium, int64(openRequestCopies*bytes))
}

// HoldResponse counts a stream's last response, which gRPC keeps after the handler has
// released its reservations.
func (h *Holding) HoldResponse(bytes int) {
	if bytes > wire.MaxCopiedBytes {
		h.memory.Force(budget.Responses, int64(bytes))
	}
}

// Close releases all bytes.
func (h *Holding) Close() { h.memory.Close() }

// OpenCall reserves the memory of a stream or of a call that waits for other clients. An urgent
// one for which the sessions have no room counts as a request, like a guest's connection: with the
// last of the sessions, leaked ones would leave no room for other users' watchers. The handler
// calls end when it returns, but the holding lasts until gRPC has nothing left of the call.
func (a *Controller) OpenCall(ctx context.Context, from *Caller, urgent bool) (_ *Holding, end func(), err error) {
	md, _ := metadata.FromIncomingContext(ctx)
	h, bytes := newHolding(from.Peer), openStreamBytes+budget.MetadataBytes(md)
	if from.gateway {
		bytes *= 3 // the HTTP request, and both ends of its gRPC stream
	}
	if !urgent {
		err = h.take(budget.Medium, bytes)
	} else if !h.memory.Take(budget.Sessions, budget.Small, bytes) && !h.memory.Take(budget.Requests, budget.Spare, bytes) {
		err = a.shed.refuse(shedOpen, ErrTooManyOpen)
	}
	if err != nil {
		return nil, nil, err
	}
	if budget.CallOf(ctx).StayOpen(h.memory) {
		return h, func() {}, nil
	}
	return h, h.Close, nil
}
