// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"
)

// priorityTime is how long a claim for a response keeps later large reservations of its user,
// and spare ones of everybody, behind it. It counts from the last service of an older claim.
// Then they overtake it, because the memory that it needs may belong to a stalled client.
const priorityTime = time.Second

// A scan visits every claim and holds the lock that all calls need. So the scans of a queue
// longer than shortQueue are debounced, by scanDelay for each claim.
const shortQueue, scanDelay = 64, time.Microsecond

// rescanInterval is how often a queue is scanned for what no return to its own pool signals:
// priorities expire, and other pools shrink.
const rescanInterval = priorityTime / 10

// ErrNoIdleMemory is the error of Await for an oversize claim that was refused.
var ErrNoIdleMemory = errors.New("budget: too little memory is idle")

// Claim is a reservation that waits until it fits.
type Claim struct {
	account *Account
	pool    Pool
	rank    Rank
	bytes   int64
	since   time.Time
	granted chan struct{}
	held    bool
	refused bool // final once granted is closed
}

// queue has the claims that wait for one pool.
type queue struct {
	claims  []*Claim     // oldest first
	blocked map[any]bool // the users and connections of claims that have priority

	shortfall int64       // no claim lacks less
	scanDue   bool        // a debounced scan is pending; new claims must not overtake it
	timer     *time.Timer // of the next scan; nil before the first
}

// mayFitAfter notes that n bytes were returned, and reports whether a claim may fit now. So
// small returns rarely scan the claims. A return also shrinks the part that must stay free.
func (q *queue) mayFitAfter(n int64) bool {
	q.shortfall -= n + int64(Spare)*(n/32+1+n/16+1)
	return q.shortfall <= 0
}

func (q *queue) blocks(a *Account, r Rank) bool {
	return r >= Large && len(q.blocked) > 0 && (r == Spare || q.blocked[a.user] || q.blocked[a.conn])
}

// Claim reserves n bytes, or queues for them. It replaces an earlier claim, which may be nil,
// and is granted at once if that held as much of the pool. The caller releases the result.
func (a *Account) Claim(p Pool, r Rank, n int64, earlier *Claim) (_ *Claim, granted bool) {
	b, q := a.budget, &a.budget.queues[p]
	c := &Claim{account: a, pool: p, rank: r, bytes: n, granted: make(chan struct{})}
	b.mu.Lock()
	defer b.mu.Unlock()
	replaces := earlier != nil && earlier.held && earlier.pool == p
	covered, hasTurn := replaces && earlier.bytes >= n, !q.scanDue || replaces && p == Oversize
	earlier.removeLocked()
	if covered || hasTurn && a.fitsLocked(p, r, n) && !q.blocks(a, r) {
		c.grantLocked()
	} else {
		c.since, q.claims = time.Now(), append(q.claims, c)
	}
	if earlier != nil || !c.held {
		b.dispatchLocked(p)
	}
	if earlier != nil && earlier.pool != p {
		b.dispatchLocked(earlier.pool)
	}
	return c, c.held
}

// Await reserves n bytes when they fit, or returns ctx's cause or [ErrNoIdleMemory]. More
// than [Rank.Most] fits only into an empty pool.
func (a *Account) Await(ctx context.Context, p Pool, r Rank, n int64) error {
	c, granted := a.Claim(p, r, n, nil)
	if granted {
		return nil
	}
	select {
	case <-c.granted:
		if c.refused {
			return ErrNoIdleMemory
		}
		return nil
	case <-ctx.Done():
		c.Release()
		return context.Cause(ctx)
	}
}

// Granted returns a channel that is closed when the memory is reserved, or the claim is refused.
func (c *Claim) Granted() <-chan struct{} { return c.granted }

// Refused reports whether an oversize claim has waited in vain. It may be called on nil.
func (c *Claim) Refused() bool {
	if c == nil {
		return false
	}
	c.account.budget.mu.Lock()
	defer c.account.budget.mu.Unlock()
	return c.refused
}

// Pool returns the pool that the claim is for.
func (c *Claim) Pool() Pool { return c.pool }

// Progress records that the client reads what the claim holds.
func (c *Claim) Progress() { c.account.Progress(c.pool) }

// Release returns the memory, or leaves the queue. It may be called more than once, and on nil.
func (c *Claim) Release() {
	if c == nil {
		return
	}
	b := c.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	c.removeLocked()
	b.dispatchLocked(c.pool)
}

func (c *Claim) grantLocked() {
	c.account.addLocked(c.pool, c.bytes)
	if c.pool == Oversize {
		c.Progress() // as in Extend
	}
	c.held = true
	close(c.granted)
}

func (c *Claim) removeLocked() {
	if c == nil {
		return
	}
	q := &c.account.budget.queues[c.pool]
	if c.held {
		c.held = false
		c.account.addLocked(c.pool, -c.bytes)
	} else if i := slices.Index(q.claims, c); i >= 0 {
		q.claims = slices.Delete(q.claims, i, i+1)
	}
}

// Waiting returns the connection of each claim that waits for a pool.
func (b *Budget) Waiting(p Pool) (conns []*Account) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.queues[p].claims {
		conns = append(conns, c.account.conn)
	}
	return conns
}

// dispatchLocked is called when a claim may fit.
func (b *Budget) dispatchLocked(p Pool) {
	switch q := &b.queues[p]; {
	case len(q.claims) <= shortQueue:
		b.scanLocked(p)
	case !q.scanDue:
		q.scanDue = true
		b.scanAfterLocked(p, time.Duration(len(q.claims))*scanDelay)
	}
}

// scanLocked grants the claims that fit, oldest first.
func (b *Budget) scanLocked(p Pool) {
	q := &b.queues[p]
	q.blocked, q.scanDue = nil, false
	if len(q.claims) == 0 {
		return
	}
	now, served := time.Now(), map[User]bool{}
	q.blocked, q.shortfall = map[any]bool{}, math.MaxInt64
	q.claims = slices.DeleteFunc(q.claims, func(c *Claim) bool {
		a := c.account
		most := max(c.rank.Most(b.sizeLocked(p)), 1) // the pool may have shrunk
		if p == Oversize {
			most = c.bytes
		}
		shortfall := a.shortfallLocked(p, c.rank, min(c.bytes, most))
		if shortfall <= 0 && !q.blocks(a, c.rank) {
			c.grantLocked()
			served[a.user] = true
			return true
		}
		q.shortfall = min(q.shortfall, shortfall)
		if served[a.user] && p != Oversize {
			c.since = now
		}
		switch {
		case p != Responses || now.Sub(c.since) >= priorityTime:
		case a.conn.held[p]+c.bytes > most: // it waits for its own connection
			q.blocked[a.conn] = true
		default:
			q.blocked[a.user] = true
		}
		return false
	})
	if len(q.blocked) > 0 || len(q.claims) > 0 && (p == Oversize || b.sizeLocked(p) < b.limits.Most[p]) {
		b.scanAfterLocked(p, rescanInterval)
	}
}

func (b *Budget) scanAfterLocked(p Pool, delay time.Duration) {
	q := &b.queues[p]
	if q.timer != nil {
		q.timer.Stop()
	}
	q.timer = time.AfterFunc(delay, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.scanLocked(p)
	})
}
