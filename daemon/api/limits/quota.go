// SPDX-License-Identifier: Apache-2.0

package limits

import (
	"context"
	"log/slog"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

// firstCountWait is how long after its creation a quota holds puts back for its first count.
// A prefix with many keys takes longer, and its team must not be stopped by each restart.
const firstCountWait = time.Second

// Quotas refuses puts below a prefix that has reached its quota. Its methods may be called
// concurrently, except that calls of Set must not overlap.
//
// The use of a prefix is what du shows: its keys and values, with their history. Each stored
// version adds to it, and only a history compaction or a checkpoint lowers it. So the member
// counts the prefix after those (quota_count.go), and in between adds the versions that it
// applies, wherever they were proposed.
//
// A put is refused once that sum has reached the quota. So a prefix overshoots by the puts that
// members have proposed and not yet applied, which admission.Window bounds. Not covered: the
// window admits administrators without a limit, it frees the place of a put that has timed out,
// and it does not weigh the value that ignore_value copies. And until a count ends, a new quota
// or a member that has started knows only the bytes that were written since, and a member that
// has installed a checkpoint lacks those in it.
type Quotas struct {
	machine *state.Machine
	log     *slog.Logger
	current atomic.Pointer[quotaSet] // never nil
	changed chan struct{}            // has a value after Set
}

// quotaSet is sorted by prefix, and immutable.
type quotaSet []quota

type quota struct {
	auth.Quota
	*usage
	enclosing *quota // the quota with the longest prefix of this one's; may be nil
}

// usage is the use of a prefix. It outlives changes of the quota.
type usage struct {
	applied atomic.Int64 // the bytes of the versions that this member has stored
	offset  atomic.Int64 // the last count, less applied at its moment

	created time.Time
	counted chan struct{} // closed after the first count

	basis basis // of the last count; only Run uses it
}

// NewQuotas returns an empty set of quotas on a machine's keys.
func NewQuotas(m *state.Machine, log *slog.Logger) *Quotas {
	q := &Quotas{machine: m, log: log, changed: make(chan struct{}, 1)}
	q.current.Store(new(quotaSet))
	return q
}

// Set replaces the quotas, which are sorted by prefix. It is called by the goroutine that
// applies commands, or while that waits.
func (q *Quotas) Set(quotas []auth.Quota) {
	known := map[string]*usage{}
	for _, old := range *q.current.Load() {
		known[old.Prefix] = old.usage
	}
	next := make(quotaSet, len(quotas))
	for i, limit := range quotas {
		u := known[limit.Prefix]
		if u == nil {
			u = &usage{created: time.Now(), counted: make(chan struct{})}
		}
		next[i] = quota{Quota: limit, usage: u, enclosing: next[:i].innermost([]byte(limit.Prefix))}
	}
	q.current.Store(&next)
	observe := next.add
	if len(next) == 0 {
		observe = nil
	}
	q.machine.Store().ObserveVersions(observe)
	select {
	case q.changed <- struct{}{}:
	default:
	}
}

// Any reports whether a prefix has a quota.
func (q *Quotas) Any() bool { return len(*q.current.Load()) > 0 }

// Touched are the quotas that the puts of one request count against.
type Touched []*quota

// Touch appends the quotas of a key.
func (q *Quotas) Touch(t Touched, key []byte) Touched {
	for one := q.current.Load().innermost(key); one != nil && !slices.Contains(t, one); one = one.enclosing {
		t = append(t, one)
	}
	return t
}

// AwaitCounts waits for the first counts of new quotas, briefly.
func (t Touched) AwaitCounts(ctx context.Context) {
	for _, one := range t {
		if one.isCounted() {
			continue
		}
		select {
		case <-one.counted:
		case <-time.After(firstCountWait - time.Since(one.created)):
		case <-ctx.Done():
		}
	}
}

// Check returns etcd's error for a full database if one of the quotas is reached.
func (t Touched) Check() error {
	if slices.ContainsFunc(t, func(one *quota) bool { return one.used() >= one.Bytes }) {
		return rpctypes.ErrGRPCNoSpace
	}
	return nil
}

// Use returns the use of each quota that has been counted, by prefix.
func (q *Quotas) Use() (uses []*admin.LimitUse) {
	for _, one := range *q.current.Load() {
		if used := one.used(); one.isCounted() {
			uses = append(uses, &admin.LimitUse{
				Kind: admin.LimitUse_QUOTA, Subject: []byte(one.Prefix), Used: used, Limit: one.Bytes, Reached: used >= one.Bytes,
			})
		}
	}
	return uses
}

// innermost returns the quota with the longest prefix of a key, or nil. Whatever sorts between
// that prefix and the key has the prefix too, so it is the last quota up to the key, or encloses it.
func (s quotaSet) innermost(key []byte) *quota {
	after := sort.Search(len(s), func(i int) bool { return s[i].Prefix > string(key) })
	if after == 0 {
		return nil
	}
	one := &s[after-1]
	for one != nil && string(key[:min(len(key), len(one.Prefix))]) != one.Prefix {
		one = one.enclosing
	}
	return one
}

func (s quotaSet) add(key []byte, valueBytes int) {
	for one := s.innermost(key); one != nil; one = one.enclosing {
		one.applied.Add(int64(len(key) + valueBytes))
	}
}

func (u *usage) used() int64 { return u.offset.Load() + u.applied.Load() }

func (u *usage) isCounted() bool {
	select {
	case <-u.counted:
		return true
	default:
		return false
	}
}
