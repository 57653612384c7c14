// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Budget divides the memory of a process between what clients can make proxies hold:
//
//	1/4  sessions: connections, calls, watchers, streams to the member
//	1/4  messages: requests from their first byte, responses until their last
//	1/8  caches: unread events and copies of ranges, in equal parts for each
//
// The rest is for short-lived copies and the garbage collector. Of the first two pools,
// one proxy gets three quarters and one connection half. Watchers and large messages may
// fill only three quarters of each of these limits, so that small requests still pass.
//
// The proxies of a process share one Budget. Its methods may be called concurrently.
type Budget struct {
	inflater inflater

	mu      sync.Mutex // guards the fields below and all accounts
	memory  int
	proxies int
	all     account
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

// cacheBytes is the limit of one cache. A proxy has three: two hubs, and copies of ranges.
func (b *Budget) cacheBytes() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.memory / 8 / (3 * max(b.proxies, 1))
}

func (b *Budget) addProxies(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.proxies += n
}

// class says from which pool memory comes, and how many quarters of it may be in use.
type class struct{ pool, quarters int }

const (
	sessionPool = iota
	messagePool
)

var (
	forCalls, forWatchers = class{sessionPool, 4}, class{sessionPool, 3}
	forSmall, forLarge    = class{messagePool, 4}, class{messagePool, 3}
)

func messageClass(size int) class {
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
	used   [2]int                 // by pool
	pins   map[*watchResponse]int // events count once, however many watchers they are sent to
	pinned int                    // their bytes, which belong to the message pool
}

func (a *account) open(quarters int) *account {
	return &account{budget: a.budget, parent: a, quarters: quarters}
}

// take charges n bytes, unless that exceeds a limit.
func (a *account) take(c class, n int) bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if !a.fitsLocked(c, n) {
		return false
	}
	a.addLocked(c.pool, n)
	return true
}

// force charges n bytes that cannot be refused any more.
func (a *account) force(c class, n int) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.addLocked(c.pool, n)
}

func (a *account) give(c class, n int) { a.force(c, -n) }

func (a *account) limit(c class) int {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.limitLocked(c)
}

func (a *account) limitLocked(c class) int { return a.budget.memory / 64 * a.quarters * c.quarters }

func (a *account) fitsLocked(c class, n int) bool {
	for ; a != nil && !a.closed; a = a.parent {
		used := a.used[c.pool]
		if c.pool == messagePool {
			used += a.pinned
		}
		if used+n > a.limitLocked(c) {
			return false
		}
	}
	return true
}

func (a *account) addLocked(pool, n int) {
	for ; a != nil && !a.closed; a = a.parent {
		a.used[pool] += n
	}
}

// admits reports whether events may be pinned. They may exceed the limit once, because
// a revision cannot be refused for its size.
func (a *account) admits(r *watchResponse) bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.pins[r] > 0 || a.fitsLocked(messageClass(r.size()), 0)
}

// pin charges events until unpin is called as often.
func (a *account) pin(r *watchResponse) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	for ; a != nil && !a.closed; a = a.parent {
		if a.pins == nil {
			a.pins = map[*watchResponse]int{}
		}
		if a.pins[r]++; a.pins[r] > 1 {
			return
		}
		a.pinned += r.size()
	}
}

func (a *account) unpin(r *watchResponse) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.unpinLocked(r)
}

func (a *account) unpinLocked(r *watchResponse) {
	for ; a != nil && !a.closed; a = a.parent {
		if a.pins[r]--; a.pins[r] > 0 {
			return
		}
		delete(a.pins, r)
		a.pinned -= r.size()
	}
}

// close reports whether the account was open.
func (a *account) close() bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if a.closed {
		return false
	}
	for pool, n := range a.used {
		a.parent.addLocked(pool, -n)
	}
	for r := range a.pins {
		a.parent.unpinLocked(r)
	}
	a.closed, a.pins = true, nil
	return true
}
