// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Budget divides the memory of a process between what clients can make proxies hold:
//
//	1/4  sessions: connections, calls, watchers, streams to the member
//	1/4  messages: requests from their first byte, responses until their last
//	1/8  waiting: what calls hold while they wait for the messages pool
//	1/8  caches: unread events and copies of ranges, in equal parts for each
//
// The rest is for short-lived copies and the garbage collector. Of the first three pools,
// one proxy gets three quarters and one connection half. Watchers, events and large messages
// may fill only a part of each of these limits, so that small requests still pass.
//
// Calls wait only for the messages pool, and hold none of it meanwhile, so they cannot
// block each other. Large messages wait in a [queue].
//
// The proxies of a process share one Budget. Its methods may be called concurrently.
type Budget struct {
	inflater inflater

	mu      sync.Mutex // guards the fields below and all accounts
	memory  int
	cache   int // the limit of one cache; 0: a share of memory
	proxies int
	all     account
	queue   queue
}

// defaultMemory applies to a proxy without a Budget.
const defaultMemory = 1 << 30

// Estimates of what the sessions pool holds, in bytes.
const (
	callBytes    = 24 << 10 // the stacks of two goroutines, and gRPC's state on both sides
	watcherBytes = 4 << 10  // with a feed of its own, or a goroutine that waits to read history
)

const (
	smallMessageBytes    = 16 << 10
	messageOverheadBytes = 512 // gRPC's state for a queued message
)

var (
	// ErrMemory refuses a connection, a call or a watch.
	ErrMemory = status.Error(codes.ResourceExhausted, "cleat: too many connections, calls and watches for the agent's memory: close some, or raise memory-bytes on the agent")

	errMessageMemory   = status.Error(codes.ResourceExhausted, "cleat: the messages in flight are too large for the agent's memory: send or read less at once, or raise memory-bytes on the agent")
	errStreamMemory    = status.Error(codes.Unavailable, "cleat: the stream was closed because unread responses fill the agent's memory: open it again, or raise memory-bytes on the agent") // etcd's client resumes a watch after this code
	errResponseDropped = status.Error(codes.ResourceExhausted, "cleat: the request was executed, but its response was dropped because it is too large for the agent's memory: read less at once, or raise memory-bytes on the agent")
)

// NewBudget returns a budget for a process that may use this many bytes.
func NewBudget(memory int64) *Budget {
	b := new(Budget)
	b.all = account{budget: b, quarters: 4}
	b.SetMemory(memory)
	return b
}

// SetMemory changes the limits for what is admitted from now on. 0 means unknown.
func (b *Budget) SetMemory(memory int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.memory = int(min(memory, int64(^uint(0)>>1))); b.memory <= 0 {
		b.memory = defaultMemory
	}
}

// SetCacheBytes gives each cache a fixed limit. 0 means a share of the memory.
func (b *Budget) SetCacheBytes(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cache = n
}

// cacheBytes is the limit of one cache. A proxy has three: two hubs, and copies of ranges.
func (b *Budget) cacheBytes() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return cmp.Or(b.cache, b.memory/8/(3*max(b.proxies, 1)))
}

func (b *Budget) addProxies(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.proxies += n
}

// class is a pool, or a part of another class. Each has its own counter and limit in every
// account, so no account can exhaust a class of its parent:
//
//	forCalls ⊃ forWatchers        forSmall ⊃ forEvents ⊃ forLarge        forWaiting
type class struct {
	index   int
	eighths int // of the pool
	within  *class
}

var (
	forCalls    = &class{0, 8, nil}
	forWatchers = &class{1, 6, forCalls}
	forSmall    = &class{2, 8, nil}
	forEvents   = &class{3, 7, forSmall}
	forLarge    = &class{4, 6, forEvents}
	forWaiting  = &class{5, 4, nil}
)

type usage [6]int

func (u *usage) add(c *class, n int) {
	for ; c != nil; c = c.within {
		u[c.index] += n
	}
}

func eventClass(r *watchResponse) *class { return streamClass(r.size()) }

func streamClass(size int) *class {
	if size > smallMessageBytes {
		return forLarge
	}
	return forEvents
}

func messageClass(size int) *class {
	if size > smallMessageBytes {
		return forLarge
	}
	return forSmall
}

// account is the memory of the process, of a proxy, of a connection or of a call. Each
// also counts for its parent. Closing an account returns all that it has.
type account struct {
	budget   *Budget
	parent   *account
	quarters int // of each pool

	closed bool
	used   usage
	pins   map[*watchResponse]pin // events count once, however many watchers they are sent to
}

type pin struct{ count, bytes int }

func (a *account) open(quarters int) *account {
	return &account{budget: a.budget, parent: a, quarters: quarters}
}

// take charges n bytes, unless that exceeds a limit. n may be negative.
func (a *account) take(c *class, n int) bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if n > 0 && !a.fitsLocked(c, n, nil) {
		return false
	}
	a.addLocked(c, n)
	return true
}

// await charges n bytes when they fit. It fails with errMessageMemory if they never will.
func (a *account) await(ctx context.Context, c *class, n int) error {
	if c == forLarge {
		_, err := a.reserve(ctx, n, n)
		return err
	}
	for retry := newRetry(); !a.take(c, n); retry.wait(ctx) {
		if n > a.limit(c) {
			return errMessageMemory
		}
		if ctx.Err() != nil {
			return status.FromContextError(ctx.Err()).Err()
		}
	}
	return nil
}

// force charges n bytes that cannot be refused any more.
func (a *account) force(c *class, n int) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.addLocked(c, n)
	if c == forLarge && n < 0 {
		a.budget.serveLocked()
	}
}

func (a *account) give(c *class, n int) { a.force(c, -n) }

// giveRequest returns bytes of requests, which were charged as small until they grew.
// It returns at most what the account has.
func (a *account) giveRequest(n int) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	n = min(n, a.used[forSmall.index])
	large := min(n, a.used[forLarge.index])
	a.addLocked(forLarge, -large)
	a.addLocked(forSmall, large-n)
	if large > 0 {
		a.budget.serveLocked()
	}
}

func (a *account) limit(c *class) int {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.limitLocked(c)
}

func (a *account) limitLocked(c *class) int { return a.budget.memory / 128 * a.quarters * c.eighths }

// fitsLocked checks the accounts up to the first that has pinned r, which may be nil.
func (a *account) fitsLocked(c *class, n int, r *watchResponse) bool {
	return a.fullLocked(c, n, r) == nil
}

// fullLocked returns the lowest of those accounts that has no room for n bytes, or nil.
func (a *account) fullLocked(c *class, n int, r *watchResponse) *account {
	for ; a != nil && !a.closed && a.pins[r].count == 0; a = a.parent {
		for c := c; c != nil; c = c.within {
			if a.used[c.index]+n > a.limitLocked(c) {
				return a
			}
		}
	}
	return nil
}

func (a *account) addLocked(c *class, n int) {
	for ; a != nil && !a.closed; a = a.parent {
		a.used.add(c, n)
	}
}

// weightLocked is the charge of events for a connection. A revision cannot be refused for
// its size, and must leave room for others, so it counts for at most half the limit.
func (a *account) weightLocked(size int) int { return min(size, a.limitLocked(forLarge)/2) }

func (a *account) weight(size int) int {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.weightLocked(size)
}

// admits reports whether events may be pinned and sent.
func (a *account) admits(r *watchResponse) bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.fitsLocked(eventClass(r), a.weightLocked(r.size()), r) && a.fitsLocked(forEvents, messageOverheadBytes, nil)
}

// pin charges events until unpin is called as often.
func (a *account) pin(r *watchResponse) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	for weight := a.weightLocked(r.size()); a != nil && !a.closed; a = a.parent {
		if p := a.pins[r]; p.count > 0 {
			a.pins[r] = pin{p.count + 1, p.bytes}
			return
		}
		if a.pins == nil {
			a.pins = map[*watchResponse]pin{}
		}
		a.pins[r] = pin{1, weight}
		a.used.add(eventClass(r), weight)
	}
}

func (a *account) unpin(r *watchResponse) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.unpinLocked(r)
	if eventClass(r) == forLarge {
		a.budget.serveLocked()
	}
}

func (a *account) unpinLocked(r *watchResponse) {
	for ; a != nil && !a.closed; a = a.parent {
		p := a.pins[r]
		if p.count > 1 {
			a.pins[r] = pin{p.count - 1, p.bytes}
			return
		}
		delete(a.pins, r)
		a.used.add(eventClass(r), -p.bytes)
	}
}

// close reports whether the account was open.
func (a *account) close() bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if a.closed {
		return false
	}
	for r, p := range a.pins {
		a.used.add(eventClass(r), -p.bytes)
		a.parent.unpinLocked(r)
	}
	for above := a.parent; above != nil && !above.closed; above = above.parent {
		for i, n := range a.used {
			above.used[i] -= n
		}
	}
	a.closed, a.pins = true, nil
	if a.used[forLarge.index] > 0 {
		a.budget.serveLocked()
	}
	return true
}
