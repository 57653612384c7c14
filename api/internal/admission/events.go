// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/state"
)

// eventQuota limits the unsent responses of watches and observers that are above
// wire.MaxCopiedBytes. gRPC keeps a response until the client reads it or cancels, even
// if the server closes the stream, so a stream claims the memory before it encodes
// one. While it waits for its claim, its events stay in the hub or the history.
//
// A claim needs more free memory the larger it is, and the more its connection and
// its user hold. So stalled streams leave room for smaller responses of their own
// connection, which may be an agent's, and for other connections and users.
type eventQuota struct {
	limit, used atomic.Int64 // used changes under mu

	mu      sync.Mutex
	byUser  map[state.Identity]int64
	waiting []*Claim // oldest first
}

// connEvents is one connection's part of the eventQuota. It changes under its lock.
type connEvents struct {
	held   atomic.Int64
	user   state.Identity
	closed bool

	// progress is when the connection began to hold memory, or a write to it
	// finished; Unix time in nanoseconds. Writes set it without the lock.
	progress atomic.Int64
}

// Claim is the memory of one response.
type Claim struct {
	quota   *eventQuota
	from    *Peer
	bytes   int64
	granted chan struct{} // closed when the memory is reserved
	held    bool          // under quota.mu
}

// newClaim counts at most an eighth of the quota, so that any revision fits.
func (q *eventQuota) newClaim(from *Peer, bytes int64) *Claim {
	return &Claim{quota: q, from: from, bytes: min(bytes, q.limit.Load()/8), granted: make(chan struct{})}
}

// Claim reserves the memory of a response of that size, or queues for it. It
// replaces an earlier claim, which may be nil. The caller releases the result.
func (a *Controller) Claim(from *Caller, size int, earlier *Claim) (_ *Claim, granted bool) {
	q := &a.events
	c := q.newClaim(from.Peer, int64(wire.Capacity(size))*from.usage.copies)
	q.mu.Lock()
	defer q.mu.Unlock()
	covered := earlier != nil && earlier.held && earlier.bytes >= c.bytes
	if earlier != nil {
		q.removeLocked(earlier)
		defer q.dispatchLocked()
	}
	if granted = covered || q.fitsLocked(c); granted {
		q.grantLocked(c)
	} else {
		q.waiting = append(q.waiting, c)
	}
	return c, granted
}

// force counts memory that is in use already, even beyond the limit.
func (q *eventQuota) force(from *Peer, bytes int64) *Claim {
	c := q.newClaim(from, bytes)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.grantLocked(c)
	return c
}

// Granted returns a channel that is closed when the memory is reserved.
func (c *Claim) Granted() <-chan struct{} { return c.granted }

// Release returns the memory, or leaves the queue. It may be called more than once,
// and on nil.
func (c *Claim) Release() {
	if c == nil {
		return
	}
	c.quota.mu.Lock()
	defer c.quota.mu.Unlock()
	c.quota.removeLocked(c)
	c.quota.dispatchLocked()
}

// Attach makes a response release the claim when gRPC has sent or dropped it. Then
// the returned channel is closed.
func (c *Claim) Attach(response wire.Buffers) (sent <-chan struct{}) {
	whole, done := response[0], make(chan struct{})
	data := whole.ReadOnlyData()
	pool := newResponsePool(func() {
		whole.Free()
		c.Release()
		close(done)
	})
	if response[0] = mem.NewBuffer(&data, pool); mem.IsBelowBufferPoolingThreshold(cap(data)) {
		pool.Put(nil) // gRPC does not return a tiny last fragment
	}
	return done
}

func (q *eventQuota) resize(limit int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.limit.Store(limit)
	q.dispatchLocked()
}

// closeConn releases all that a connection holds: gRPC does not return the buffers
// of a broken connection.
func (q *eventQuota) closeConn(e *connEvents) {
	q.mu.Lock()
	defer q.mu.Unlock()
	held := e.held.Load()
	if q.addLocked(e, -held); held > 0 {
		defer q.dispatchLocked()
	}
	e.closed = true
}

func (q *eventQuota) fitsLocked(c *Claim) bool {
	limit := q.limit.Load()
	spare := limit - q.used.Load() - 3*min(c.bytes, limit/8) - c.from.usage.events.held.Load()/2
	return spare > 0 && spare >= q.byUser[c.from.Identity]/4
}

func (q *eventQuota) grantLocked(c *Claim) {
	e := &c.from.usage.events
	if e.held.Load() == 0 {
		e.user = c.from.Identity
		e.progress.Store(time.Now().UnixNano())
	}
	q.addLocked(e, c.bytes)
	c.held = true
	close(c.granted)
}

func (q *eventQuota) removeLocked(c *Claim) {
	if c.held {
		c.held = false
		q.addLocked(&c.from.usage.events, -c.bytes)
	} else if i := slices.Index(q.waiting, c); i >= 0 {
		q.waiting = slices.Delete(q.waiting, i, i+1)
	}
}

func (q *eventQuota) addLocked(e *connEvents, n int64) {
	if e.closed || n == 0 {
		return
	}
	if q.byUser == nil {
		q.byUser = make(map[state.Identity]int64)
	}
	e.held.Add(n)
	q.used.Add(n)
	if q.byUser[e.user] += n; q.byUser[e.user] == 0 {
		delete(q.byUser, e.user)
	}
}

func (q *eventQuota) dispatchLocked() {
	q.waiting = slices.DeleteFunc(q.waiting, func(c *Claim) bool {
		if q.fitsLocked(c) {
			q.grantLocked(c)
		}
		return c.held
	})
}

// starves reports whether a client waits that holds nothing itself. The gateway's
// connection stands for many clients.
func (q *eventQuota) starves() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.ContainsFunc(q.waiting, func(c *Claim) bool { return c.from.gateway || c.from.usage.events.held.Load() == 0 })
}

// CloseStalledWatchers is the last resort when others starve. It closes connections
// that hold memory and have not accepted a byte for that long. For the gateway, these
// are the HTTP connections.
func (a *Controller) CloseStalledWatchers(timeout time.Duration) {
	if !a.events.starves() {
		return
	}
	a.closeLargest(a.events.used.Load()-a.events.limit.Load()/2, shedStalled, func(u *connUsage) int64 {
		if u.conn.Load().Peer.gateway || time.Since(time.Unix(0, u.events.progress.Load())) < timeout {
			return 0
		}
		return u.events.held.Load()
	})
}

// closeLargest closes the connections that hold the most, until they add up to excess.
func (a *Controller) closeLargest(excess int64, reason string, holds func(*connUsage) int64) {
	type holder struct {
		usage *connUsage
		bytes int64
	}
	var holders []holder
	a.mu.Lock()
	for u := range a.conns {
		if bytes := holds(u); bytes > 0 {
			holders = append(holders, holder{u, bytes})
		}
	}
	a.mu.Unlock()
	slices.SortFunc(holders, func(x, y holder) int { return cmp.Compare(y.bytes, x.bytes) })
	for _, h := range holders {
		if excess <= 0 {
			return
		}
		excess -= h.bytes
		a.shed.count(reason)
		_ = h.usage.conn.Load().Close() // its client reconnects
	}
}
