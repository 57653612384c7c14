// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/state"
)

// Connections, streams, watchers and waiting contenders hold memory for as long as
// their client likes, so nobody can wait for it: what does not fit is refused.
const (
	connBytes       = 32 << 10
	maxConnBytes    = 1 << 20 // with the streams of OpenKeepAlive
	openStreamBytes = 24 << 10
	// WatcherBytes is a watcher without its keys.
	WatcherBytes = 896
	// WatcherSlotBytes is what a watcher leaves in the maps of its stream, which
	// never shrink.
	WatcherSlotBytes = 128
	// openRequestCopies is how many copies of an open call's request may be in memory:
	// a lock's name is also in its key, its range and its cursor.
	openRequestCopies = 8
)

// ErrTooManyOpen refuses a stream, a watcher or a waiting call.
var ErrTooManyOpen = status.Error(codes.ResourceExhausted,
	"cleat: too many watchers, streams and waiting calls for this member's memory: close some, use shorter keys, or raise memory-bytes")

// fairQuota is a quota whose last quarter is kept for connections that hold little
// of it, and whose last eighth is kept for users that hold little. A user is the
// identity of a connection.
type fairQuota struct {
	limit atomic.Int64

	mu     sync.Mutex // also guards the holdings of this quota
	used   int64
	byUser map[state.Identity]int64
	byConn map[*connUsage]int64
}

func (q *fairQuota) usedBytes() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.used
}

func (q *fairQuota) heldBy(u *connUsage) int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.byConn[u]
}

func (q *fairQuota) hasRoomLocked(from *Peer, n int64) bool {
	limit := q.limit.Load()
	little, free := limit/64, limit-q.used-n
	return free >= 0 && (free >= limit/8 || q.byUser[from.Identity]+n <= little) && (free >= limit/4 || q.byConn[from.usage]+n <= little)
}

func (q *fairQuota) addLocked(from *Peer, n int64) {
	if q.byUser == nil {
		q.byUser, q.byConn = make(map[state.Identity]int64), make(map[*connUsage]int64)
	}
	q.used += n
	if q.byUser[from.Identity] += n; q.byUser[from.Identity] == 0 {
		delete(q.byUser, from.Identity)
	}
	if q.byConn[from.usage] += n; q.byConn[from.usage] == 0 {
		delete(q.byConn, from.usage)
	}
}

// Holding is the part of a fairQuota that one call or connection has. Its methods
// may be called concurrently, and after close.
type Holding struct {
	quota *fairQuota
	from  *Peer

	bytes  int64 // under quota.mu
	closed bool  // under quota.mu
}

// newHolding returns an empty holding of the quota for open calls. The caller
// closes it.
func (a *Controller) newHolding(from *Peer) *Holding { return &Holding{quota: &a.open, from: from} }

func (h *Holding) tryGrow(n int64) bool {
	h.quota.mu.Lock()
	defer h.quota.mu.Unlock()
	if h.closed {
		return true // its call is closed anyway
	}
	if !h.quota.hasRoomLocked(h.from, n) {
		return false
	}
	h.bytes += n
	h.quota.addLocked(h.from, n)
	return true
}

// Grow reserves n more bytes, or fails with ErrTooManyOpen.
func (h *Holding) Grow(n int64) error {
	if !h.tryGrow(n) {
		return h.from.usage.admission.shed.refuse(shedOpen, ErrTooManyOpen)
	}
	return nil
}

// Shrink releases n bytes.
func (h *Holding) Shrink(n int64) {
	h.quota.mu.Lock()
	defer h.quota.mu.Unlock()
	if !h.closed {
		h.bytes -= n
		h.quota.addLocked(h.from, -n)
	}
}

// Close releases all bytes.
func (h *Holding) Close() {
	h.quota.mu.Lock()
	defer h.quota.mu.Unlock()
	h.quota.addLocked(h.from, -h.bytes)
	h.bytes, h.closed = 0, true
}

// OpenCall reserves the memory of a stream or of a call that waits for other
// clients. The caller closes the holding.
func (a *Controller) OpenCall(ctx context.Context, from *Caller, requestBytes int) (*Holding, error) {
	h := a.newHolding(from.Peer)
	return h, h.Grow(openCallBytes(ctx, from.Peer) + int64(openRequestCopies*requestBytes))
}

// HoldRequest reserves the memory of a request that stays with its open call.
func (h *Holding) HoldRequest(bytes int) error { return h.Grow(int64(openRequestCopies * bytes)) }

// OpenKeepAlive is OpenCall for a stream that renews leases. Leases must not expire
// because watchers have used up the quota, so then a few streams count as a part of
// their connection.
func (a *Controller) OpenKeepAlive(ctx context.Context, from *Caller) (*Holding, error) {
	bytes := openCallBytes(ctx, from.Peer)
	if h := a.newHolding(from.Peer); h.tryGrow(bytes) {
		return h, nil
	}
	h := &Holding{quota: &a.connections, from: from.Peer}
	if h.quota.heldBy(from.usage) >= maxConnBytes {
		return nil, a.shed.refuse(shedOpen, ErrTooManyOpen)
	}
	return h, h.Grow(bytes)
}

func openCallBytes(ctx context.Context, from *Peer) int64 {
	md, _ := metadata.FromIncomingContext(ctx)
	bytes := int64(openStreamBytes + metadataBytes(md))
	if from.gateway {
		bytes *= 3 // the HTTP request, and both ends of its gRPC stream
	}
	return bytes
}

func metadataBytes(md metadata.MD) (bytes int) {
	const headerFieldBytes = 64
	for name, values := range md {
		for _, value := range values {
			bytes += headerFieldBytes + len(name) + len(value)
		}
	}
	return bytes
}

// leaseBytes is the memory of a lease in the table and in the leader's keeper.
const leaseBytes = 256

// ErrTooManyLeases is the error of AdmitLease.
var ErrTooManyLeases = status.Error(codes.ResourceExhausted,
	"cleat: this member has no memory for more leases: revoke some, share one between keys, or raise memory-bytes")

// AdmitLease refuses a grant beyond the limit, except the local administrator's.
// Grants in flight can exceed it.
func (a *Controller) AdmitLease(id state.Identity, existing int) error {
	if id.Root || int64(existing) < a.limits.Load().Leases {
		return nil
	}
	return a.shed.refuse(shedLeases, ErrTooManyLeases)
}
