// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"math"
	"strconv"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/reason"
)

// Budget limits what clients can make proxies hold. It has the same pools as a member:
//
//	sessions   connections, streams, watchers, and a message for which a stream waits
//	requests   unary calls, requests from their first byte, lease renewals
//	responses  large responses, from their first byte until their last is sent
//	events     the responses of watches until they are sent
//	oversize   one response that is too large for the pool of responses
//	caches     unread events and copies of ranges, in equal parts for each
//
// Each proxy is a user of the pools. A call that waits for the responses or events pool holds
// nothing of it except what its client has not read, so calls cannot block each other.
//
// The proxies of a process share one Budget. Its methods may be called concurrently.
type Budget struct {
	pools    *budget.Budget
	pins     pins
	inflater inflater

	mu      sync.Mutex // guards the fields below
	caches  int        // the limit of all caches together
	cache   int        // the limit of one cache; 0: a share of caches
	proxies int        // that are open
	users   int        // proxies that were ever opened
}

// defaultMemory applies to a proxy without a Budget.
const defaultMemory = 1 << 30

// Estimates of memory, in bytes.
const (
	callBytes            = 24 << 10 // the stacks of two goroutines, and gRPC's state on both sides
	watcherBytes         = 4 << 10  // with a feed of its own, or a goroutine that waits to read history
	messageOverheadBytes = 512      // gRPC's state for a queued message

	// The response of a unary call is free up to this size. It takes the place of the handler's
	// stack in callBytes.
	smallResponseBytes = 16 << 10
)

var (
	// ErrMemory refuses a connection, a call or a watch.
	ErrMemory = status.Error(codes.ResourceExhausted,
		"cleat: too many connections, calls and watches for the agent's memory: "+
			"close some, or raise memory-bytes on the agent")

	errMessageMemory = status.Error(codes.ResourceExhausted,
		"cleat: the messages in flight are too large for the agent's memory: "+
			"send or read less at once, or raise memory-bytes on the agent")

	// etcd's client resumes a watch after this code.
	errStreamMemory = reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: the stream was closed because unread responses fill the agent's memory: "+
			"open it again, or raise memory-bytes on the agent")

	errResponseDropped = status.Error(codes.ResourceExhausted,
		"cleat: the request was executed, but its response was dropped "+
			"because it is too large for the agent's memory: "+
			"read less at once, or raise memory-bytes on the agent")
)

// NewBudget returns a budget for a process that may use this many bytes.
func NewBudget(memory int64) *Budget {
	b := &Budget{pools: budget.New(budget.Limits{}), pins: pins{byEvents: map[*watchResponse]*pin{}}}
	b.SetMemory(memory)
	return b
}

// SetMemory changes the limits for what is admitted from now on. 0 means unknown.
func (b *Budget) SetMemory(memory int64) {
	if memory <= 0 {
		memory = defaultMemory
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.caches = int(min(budget.Caches(memory), math.MaxInt))
	b.pools.Resize(budget.Divide(memory))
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
	return cmp.Or(b.cache, b.caches/(3*max(b.proxies, 1)))
}

// addProxy returns the user of a new proxy, which has a share of the caches until remove is
// called.
func (b *Budget) addProxy() (_ budget.User, remove func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.proxies++
	b.users++
	return budget.User{Name: strconv.Itoa(b.users)}, sync.OnceFunc(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.proxies--
	})
}

// withRevisionLimit returns the context of a stream to a member, which then sends no
// revision above an eighth of the agent's memory. The agent holds up to four copies of one.
func (b *Budget) withRevisionLimit(ctx context.Context) context.Context {
	limit := b.pools.Limits().Most[budget.Events]
	return metadata.AppendToOutgoingContext(ctx, budget.RevisionLimitKey, strconv.FormatInt(limit, 10))
}

// weight returns the charge and the rank of a stream's message. A revision cannot be refused
// for its size, so it counts for at most a part of its pool.
//
// Stalled clients may hold events forever. At the rank Spare, the events of one user leave a
// tenth of the pool for the next reservation of another, so a revision of any size still fits.
func (b *Budget) weight(p budget.Pool, size int) (int64, budget.Rank) {
	if p == budget.Events {
		return min(int64(size), b.pools.Limits().Most[p]/12), budget.Spare
	}
	weight := min(int64(size), b.pools.Limits().Most[p]/4)
	return weight, max(budget.RankOf(weight), budget.Medium)
}
