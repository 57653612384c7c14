// SPDX-License-Identifier: Apache-2.0

package limits

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backoff"
)

const (
	// maxSleep is how long a waiting write takes at most to notice another rate.
	maxSleep = 100 * time.Millisecond
	// A write waits for all but this fraction of its time. The rest is for its proposal, or
	// for a refusal to reach the client, which then knows that nothing was written.
	spareFraction = 10
	// meanSeconds is the period over which the use of a rate is reported.
	meanSeconds = 10
)

// Caller is the part of *admission.Caller that a waiting write needs.
type Caller interface {
	FairClient() admission.FairClient
	Delay(role string, bytes int) (end func(), ok bool)
}

// Rates delays the writes of roles that have a rate. The zero value has none. Its methods may
// be called concurrently.
type Rates struct {
	byRole atomic.Pointer[map[string]*role] // immutable; written under mu

	mu     sync.Mutex
	closed bool
}

// role has a token bucket for writes and one for bytes. Only the write whose turn it is waits
// for tokens, and it reserves none. So a write that gives up has taken none of this role's, and a
// higher rate applies to those that already wait.
type role struct {
	name    string
	refusal error
	turn    *admission.Semaphore
	waiting atomic.Int64 // the writes that wait for the turn, or have it
	created time.Time

	mu      sync.Mutex
	buckets [2]bucket // of writes and of bytes
}

type bucket struct {
	limiter *rate.Limiter // nil: no limit
	seconds [meanSeconds + 1]second
}

// second has the use of a bucket in one second of its role's life.
type second struct {
	number, taken int64
	delayed       bool
}

// Set replaces the rates. A role keeps its tokens, and the writes of one without a rate pass.
func (r *Rates) Set(rates []auth.Rate) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		rates = nil
	}
	old, next := r.roles(), map[string]*role{}
	for _, limit := range rates {
		one := old[limit.Role]
		if one == nil {
			one = newRole(limit.Role)
		}
		one.set(limit)
		next[limit.Role] = one
	}
	r.byRole.Store(&next)
	for name, one := range old {
		if next[name] == nil {
			one.set(auth.Rate{})
		}
	}
}

// Close lets all writes pass, so that those that wait finish before the member stops.
func (r *Rates) Close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.Set(nil)
}

func (r *Rates) roles() map[string]*role {
	if roles := r.byRole.Load(); roles != nil {
		return *roles
	}
	return nil
}

// Any reports whether a role has a rate.
func (r *Rates) Any() bool { return len(r.roles()) > 0 }

// Wait returns when each of the roles allows a write of that size, and says how long that took.
// The users of a role take turns, and so do their connections. It fails with
// ResourceExhausted shortly before the deadline of ctx, or at once if too many writes wait.
func (r *Rates) Wait(ctx context.Context, from Caller, roles []string, bytes int) (time.Duration, error) {
	var waited time.Duration
	limited := r.roles()
	for _, name := range roles {
		one := limited[name]
		if one == nil || one.waiting.Load() == 0 && one.take(bytes) == 0 {
			continue
		}
		start := time.Now()
		err := one.wait(ctx, from, bytes)
		waited += time.Since(start)
		if err != nil {
			return waited, err
		}
	}
	return waited, nil
}

// Use returns the use of each rate, by role.
func (r *Rates) Use() (uses []*admin.LimitUse) {
	roles := r.roles()
	for _, name := range slices.Sorted(maps.Keys(roles)) {
		uses = append(uses, roles[name].use()...)
	}
	return uses
}

func newRole(name string) *role {
	return &role{
		name: name, turn: admission.NewSemaphore(1, math.MaxInt), created: time.Now(), // Delay bounds the waiters
		refusal: status.Errorf(codes.ResourceExhausted, "cleat: role %q writes faster than its rate allows; "+
			"nothing was changed: write less, or raise the rate with cleatctl access apply", name),
	}
}

// set gives each bucket room for one second.
func (r *role) set(limit auth.Rate) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, perSecond := range [...]int64{limit.Writes, limit.Bytes} {
		b, burst := &r.buckets[i], int(min(perSecond, math.MaxInt32))
		switch {
		case perSecond == 0:
			b.limiter = nil
		case b.limiter == nil:
			b.limiter = rate.NewLimiter(rate.Limit(perSecond), burst)
		default:
			b.limiter.SetLimit(rate.Limit(perSecond))
			b.limiter.SetBurst(burst)
		}
	}
}

func (r *role) wait(ctx context.Context, from Caller, bytes int) error {
	end, ok := from.Delay(r.name, bytes)
	if !ok {
		return r.refusal
	}
	defer end()
	r.waiting.Add(1)
	defer r.waiting.Add(-1)
	if deadline, has := ctx.Deadline(); has {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, deadline.Add(-time.Until(deadline)/spareFraction), r.refusal)
		defer cancel()
	}
	if err := r.turn.Acquire(ctx, from.FairClient(), 1); err != nil {
		return err
	}
	defer r.turn.Release(1)
	for ctx.Err() == nil {
		missing := r.take(bytes)
		if missing == 0 {
			return nil
		}
		_ = backoff.Sleep(ctx, min(missing, maxSleep)) // the loop tests ctx
	}
	return context.Cause(ctx)
}

// take takes the tokens of a write from both buckets, or returns how long they will be missing.
// A write that is larger than its bucket needs a full one, and leaves it in debt.
func (r *role) take(bytes int) (missing time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, costs := time.Now(), [...]int{1, bytes}
	for i, cost := range costs {
		b := &r.buckets[i]
		if b.limiter == nil {
			continue
		}
		if lack := float64(min(cost, b.limiter.Burst())) - b.limiter.TokensAt(now); lack > 0 {
			b.at(r.second(now)).delayed = true
			missing = max(missing, time.Duration(math.Ceil(lack/float64(b.limiter.Limit())*float64(time.Second))))
		}
	}
	if missing > 0 {
		return missing
	}
	for i, cost := range costs {
		if b := &r.buckets[i]; b.limiter != nil {
			b.at(r.second(now)).taken += int64(cost)
			b.spend(now, cost)
		}
	}
	return 0
}

// spend raises the burst for a moment, because a limiter reserves no more than that.
func (b *bucket) spend(now time.Time, tokens int) {
	if burst := b.limiter.Burst(); tokens > burst {
		b.limiter.SetBurstAt(now, tokens)
		defer b.limiter.SetBurstAt(now, burst)
	}
	b.limiter.ReserveN(now, tokens)
}

func (r *role) second(now time.Time) int64 { return int64(now.Sub(r.created) / time.Second) }

func (b *bucket) at(number int64) *second {
	s := &b.seconds[number%int64(len(b.seconds))]
	if s.number != number {
		*s = second{number: number}
	}
	return s
}

// use reports the mean of the last complete seconds.
func (r *role) use() (uses []*admin.LimitUse) {
	r.mu.Lock()
	defer r.mu.Unlock()
	current := r.second(time.Now())
	for i, kind := range [...]admin.LimitUse_Kind{admin.LimitUse_WRITE_RATE, admin.LimitUse_BYTE_RATE} {
		b := &r.buckets[i]
		if b.limiter == nil {
			continue
		}
		use := &admin.LimitUse{Kind: kind, Subject: []byte(r.name), Limit: int64(b.limiter.Limit())}
		for _, s := range b.seconds {
			if s.number < current-meanSeconds {
				continue
			}
			use.Reached = use.Reached || s.delayed
			if s.number < current {
				use.Used += s.taken
			}
		}
		use.Used /= min(max(current, 1), meanSeconds)
		uses = append(uses, use)
	}
	return uses
}
