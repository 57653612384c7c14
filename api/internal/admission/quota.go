// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/kv"
)

// quota limits the bytes that many connections may reserve together. acquire
// and release cost one atomic operation each while nobody waits.
type quota struct {
	limit   atomic.Int64
	used    atomic.Int64
	waiting atomic.Int64

	mu       sync.Mutex
	released chan struct{} // closed on the next release; nil: nobody waits
}

// resize changes the limit. If it shrinks below what is reserved, requests keep
// what they have until they finish.
func (q *quota) resize(limit int64) {
	q.limit.Store(limit)
	q.release(0) // wakes the waiters
}

func (q *quota) tryAcquire(n int64) bool {
	for {
		used := q.used.Load()
		if used+n > q.limit.Load() {
			return false
		}
		if q.used.CompareAndSwap(used, used+n) {
			return true
		}
	}
}

func (q *quota) acquire(ctx context.Context, n int64) error {
	if q.tryAcquire(n) {
		return nil
	}
	return q.await(ctx, func() bool { return q.tryAcquire(n) })
}

// await calls done after each release, until it returns true or ctx is done.
func (q *quota) await(ctx context.Context, done func() bool) error {
	q.waiting.Add(1)
	defer q.waiting.Add(-1)
	for {
		released := q.nextRelease()
		// A release before nextRelease is seen here; a later one closes the channel.
		if done() {
			return nil
		}
		select {
		case <-released:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (q *quota) nextRelease() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.released == nil {
		q.released = make(chan struct{})
	}
	return q.released
}

func (q *quota) release(n int64) {
	q.used.Add(-n)
	if q.waiting.Load() == 0 {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.released != nil {
		close(q.released)
		q.released = nil
	}
}

// connQuota is one connection's part of a quota. Closing the connection
// releases all of it, and later releases have no effect: gRPC does not return
// the buffers that a broken connection had yet to send.
type connQuota struct {
	shared *quota
	held   atomic.Int64 // far below zero after close
}

const connQuotaClosed = -1 << 60

func (q *connQuota) tryAcquire(n int64) bool {
	if !q.shared.tryAcquire(n) {
		return false
	}
	q.count(n)
	return true
}

func (q *connQuota) acquire(ctx context.Context, n int64) error {
	if err := q.shared.acquire(ctx, n); err != nil {
		return err
	}
	q.count(n)
	return nil
}

// count adds n bytes that were reserved in the shared quota. If the connection
// was closed meanwhile, it releases them.
func (q *connQuota) count(n int64) {
	if q.held.Add(n) < 0 {
		q.shared.release(n)
	}
}

// forceAcquire reserves memory that is in use already, even beyond the limit.
func (q *connQuota) forceAcquire(n int64) {
	q.shared.used.Add(n)
	q.count(n)
}

func (q *connQuota) release(n int64) {
	if q.held.Add(-n) >= 0 {
		q.shared.release(n)
	}
}

func (q *connQuota) close() {
	if held := q.held.Swap(connQuotaClosed); held > 0 {
		q.shared.release(held)
	}
}

// connUsage is the memory that one connection's running requests have reserved.
// Closing the connection releases it.
type connUsage struct {
	requests connQuota // from the listener's quota
	small    connQuota // responses that needed no slot
	large    connQuota // responses that needed one
	streams  connQuota // RangeStreams
	scans    connQuota

	responses writeResponses
	events    connEvents
	calls     callTable

	admission *Controller
	// copies is the number of copies of a response in memory on its way to the caller: one, but
	// several for the gateway, which decodes it and encodes it as JSON.
	copies int64
	// onRelease is called when memory was released: the connection may be under
	// its limit again.
	onRelease   func()
	lastRelease atomic.Int64         // Unix time in nanoseconds
	conn        atomic.Pointer[Conn] // nil until gRPC accepts it
}

// overLimit reports whether the connection has reserved more than its share
// while others wait.
func (u *connUsage) overLimit() bool { return u.large.held.Load() > u.large.shared.limit.Load()/2 }

// close may be called more than once.
func (u *connUsage) close() {
	u.admission.removeConn(u)
	for _, q := range []*connQuota{&u.requests, &u.small, &u.large, &u.streams, &u.scans, &u.responses.quota} {
		q.close()
	}
	u.calls.close()
	u.admission.events.closeConn(&u.events)
	u.onRelease()
}

// released records that part of a response was sent.
func (u *connUsage) released() {
	u.lastRelease.Store(time.Now().UnixNano())
	u.onRelease()
}

// stalledBytes returns the memory of the responses if the client has read nothing of
// them for that long, and otherwise zero.
func (u *connUsage) stalledBytes(d time.Duration) int64 {
	held := u.large.held.Load() + u.streams.held.Load() + u.scans.held.Load() + u.responses.unsent.Load()
	if time.Since(time.Unix(0, u.lastRelease.Load())) < d {
		return 0
	}
	return held
}

// reserveSmall returns nil if the small quota has too little left.
func (u *connUsage) reserveSmall(bytes int) *Reservation {
	n := int64(bytes) * u.copies
	if !u.small.tryAcquire(n) {
		return nil
	}
	return &Reservation{usage: u, quota: &u.small, reserved: n}
}

// Reservation is the memory of one response, from reading it until it is sent.
// gRPC returns the response's buffers to it one by one as it sends them, so it is
// a mem.BufferPool. One goroutine reads the response; from then on any goroutine
// may return buffers. gRPC drops the response of a canceled call without that, so
// the rest is released when the reservation is garbage.
type Reservation struct {
	usage    *connUsage
	quota    *connQuota
	reserved int64 // final once Adjust was called
	// unsent is the part not sent yet. The slot is held until it is zero.
	unsent  *atomic.Int64   // set by Adjust
	cleanup runtime.Cleanup // releases unsent
	slot    *slot           // nil: none
}

// Adjust changes the reservation to the response's real size, which is smaller if
// the keys were read twice, and may be larger if they were sorted. It returns p, and may
// be called on nil.
func (r *Reservation) Adjust(p wire.Buffers) wire.Buffers {
	if r == nil {
		return p
	}
	size := int64(0)
	for _, b := range p {
		if n := cap(b.ReadOnlyData()); !mem.IsBelowBufferPoolingThreshold(n) {
			size += int64(n)
		}
	}
	size *= r.usage.copies
	if size > r.reserved {
		r.quota.forceAcquire(size - r.reserved)
	} else {
		r.quota.release(r.reserved - size)
	}
	r.usage.released()
	r.unsent = new(atomic.Int64)
	if r.unsent.Store(size); size == 0 {
		r.finish()
		return p
	}
	quota, usage := r.quota, r.usage
	r.cleanup = runtime.AddCleanup(r, func(unsent *atomic.Int64) {
		quota.release(unsent.Load())
		usage.released()
	}, r.unsent)
	return p
}

// finish is called when the whole response was sent.
func (r *Reservation) finish() {
	r.cleanup.Stop()
	r.slot.release()
}

func (r *Reservation) cancel() {
	r.quota.release(r.reserved)
	r.usage.released()
}

// Get and Put implement mem.BufferPool. gRPC only calls Put.
func (r *Reservation) Get(size int) *[]byte { b := make([]byte, size); return &b }

func (r *Reservation) Put(b *[]byte) {
	n := cap(*b)
	kv.ReleaseFrame(b)
	r.sent(n)
}

func (r *Reservation) sent(bytes int) {
	n := int64(bytes) * r.usage.copies
	r.quota.release(n)
	r.usage.released()
	if r.unsent.Add(-n) <= 0 {
		r.finish()
	}
	runtime.KeepAlive(r)
}

// sharedReservation is a reservation for memory that the store's cache may
// still use, so it is not recycled.
type sharedReservation struct{ *Reservation }

func (r sharedReservation) Put(b *[]byte) { r.sent(cap(*b)) }

// Pools returns the pools for the response's buffers. It may be called on nil.
func (r *Reservation) Pools() wire.Pools {
	if r == nil {
		return wire.Pools{}
	}
	return wire.Pools{Owned: r, Shared: sharedReservation{r}}
}
