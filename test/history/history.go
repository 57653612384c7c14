// SPDX-License-Identifier: Apache-2.0

// Package history has clients that use a cluster and record every response, and a
// check that judges afterwards whether all responses were right.
//
//	Start ──> clients ──requests──> members
//	             │                     │
//	         responses, events     all revisions
//	             v                     v
//	          History ───────────> Check ──> violations
//
// The check reads the whole history of the data from every member. All members
// must have the same, and the clients' responses must match it:
//
//   - every acknowledged write is at the revision of its response, as a whole;
//     every revision belongs to one write that was acknowledged or whose outcome
//     is unknown; refused writes are not there;
//   - a request that starts after a response sees at least that response's revision;
//   - every read, comparison and count matches the data at its revision;
//   - every watcher received exactly the events of its range, in order;
//   - no lease expired before its TTL, and every abandoned one did expire;
//   - a client that got a lock was the first waiter.
//
// Revisions order all requests, so this decides in linear time whether the
// history is linearizable. Porcupine checks each key as well, by its values.
//
// The package knows members only by their etcd API. It waits by package time and
// contexts alone, so that it works under the clock of testing/synctest. Package
// faults uses it with real processes.
package history

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// History is all requests of the clients with their responses. Its methods may be
// called concurrently.
type History struct {
	began   time.Time
	cluster uint64 // responses of other clusters are refused

	mu         sync.Mutex
	clients    int          // number of clients, which is the id of the last
	operations []*operation // in the order of their responses
	revisions  revisionTimes
	leases     map[int64]*leaseRecord
	holds      []lockHold
	watches    []*Watcher
	totals     totals
	progress   chan struct{} // closed, and replaced, at each acknowledged write

	// The state after the last check, with which the next one begins.
	log       *changeLog // the last revision that was checked
	model     *model     // the data at that revision
	leaseEnds map[int64]int64
}

// totals counts what clients did, also what was checked and forgotten.
type totals struct {
	requests        map[outcome]int
	writes          int // acknowledged
	locks           int
	watches         int
	forgottenEvents int // events of forgotten watchers
}

// operation is a request with its outcome. Its times count from the start of
// the history, by the monotonic clock.
type operation struct {
	client     int
	request    Request
	call, back time.Duration
	outcome    outcome
	response   response // if acknowledged
	err        error    // if not

	// Set by the check.
	applied  []Step // the steps that were applied
	revision int64  // at which they were
}

type outcome string

const (
	acknowledged outcome = "acknowledged"
	refused      outcome = "refused" // certainly not applied
	unknown      outcome = "unknown"
)

// lockHold is the key with which a client got a lock, and the revision at which
// it had it.
type lockHold struct {
	key      string
	prefix   string
	revision int64
}

// New returns the history of a cluster that has no keys yet.
func New(cluster uint64) *History {
	return &History{
		began: time.Now(), cluster: cluster, leases: map[int64]*leaseRecord{}, progress: make(chan struct{}),
		totals: totals{requests: map[outcome]int{}}, log: newChangeLog(), model: newModel(), leaseEnds: map[int64]int64{},
	}
}

// Now returns the time since the history began.
func (h *History) Now() time.Duration { return time.Since(h.began) }

// do sends a request and records its outcome.
func (h *History) do(ctx context.Context, c *clientv3.Client, client int, r Request) (response, error) {
	short, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	op := &operation{client: client, call: h.Now()}
	op.response, op.err = r.do(short, c)
	op.back = h.Now()
	op.request = r.shortened()
	switch {
	case op.err == nil && op.response.cluster != h.cluster:
		op.outcome, op.err = refused, fmt.Errorf("answer from cluster %x", op.response.cluster)
	case op.err == nil:
		op.outcome = acknowledged
	case isRefusal(op.err):
		op.outcome = refused
	default:
		op.outcome = unknown
	}
	h.add(op)
	return op.response, op.err
}

// isRefusal reports whether an error guarantees that the request was not
// applied.
func isRefusal(err error) bool {
	for _, promise := range []error{rpctypes.ErrNoSpace, rpctypes.ErrNoLeader, rpctypes.ErrLeaseNotFound, rpctypes.ErrDuplicateKey} {
		if errors.Is(err, promise) {
			return true
		}
	}
	return false
}

func (h *History) add(op *operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.operations = append(h.operations, op)
	h.totals.requests[op.outcome]++
	if op.outcome != acknowledged {
		return
	}
	h.revisions.add(observation{op.back, op.response.revision})
	if op.response.changed {
		h.totals.writes++
		close(h.progress)
		h.progress = make(chan struct{})
	}
}

// Writes returns the number of acknowledged writes, and a channel that is
// closed at the next one.
func (h *History) Writes() (int, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.totals.writes, h.progress
}

// observe records that a client learned of a revision now.
func (h *History) observe(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.revisions.add(observation{h.Now(), revision})
}

// pastRevision returns the revision that is so many before the newest one that
// any client has seen, but none that was checked: it may be compacted.
func (h *History) pastRevision(back int64) int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(h.log.last()+1, h.revisions.newest()-back)
}

func (h *History) newClientID() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clients++
	return h.clients
}

func (h *History) addLockHold(l lockHold) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.holds = append(h.holds, l)
	h.totals.locks++
}

// LongestWritePause returns the longest time without an acknowledged write
// since a point in time.
func (h *History) LongestWritePause(since time.Duration) (longest time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	next := h.Now()
	for _, op := range slices.Backward(h.operations) {
		if op.outcome != acknowledged || !op.response.changed {
			continue
		}
		longest = max(longest, next-max(op.back, since))
		next = op.back
		if next < since {
			break
		}
	}
	return max(longest, next-since)
}

// WroteSince reports whether a write that was sent after a point in time is
// acknowledged.
func (h *History) WroteSince(moment time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, op := range slices.Backward(h.operations) {
		if op.call >= moment && op.outcome == acknowledged && op.response.changed {
			return true
		}
		if op.back < moment {
			return false
		}
	}
	return false
}

// Failed returns the requests that were sent since a point in time, and were
// neither acknowledged nor refused because of what they asked for.
func (h *History) Failed(since time.Duration) (failed []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, op := range slices.Backward(h.operations) {
		if op.back < since {
			break
		}
		wrong := errors.Is(op.err, rpctypes.ErrLeaseNotFound) || errors.Is(op.err, rpctypes.ErrDuplicateKey)
		if op.call >= since && op.outcome != acknowledged && !wrong {
			failed = append(failed, op.String())
		}
	}
	return failed
}

// Summary returns the numbers of requests, locks, leases and events.
func (h *History) Summary() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	all, events := 0, h.totals.forgottenEvents
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(h.totals.requests)) {
		all += h.totals.requests[kind]
		kinds = append(kinds, fmt.Sprint(h.totals.requests[kind], " ", kind))
	}
	for _, w := range h.watches {
		n, _ := w.Received()
		events += n
	}
	return fmt.Sprintf("%d requests (%s), %d locks taken, %d leases, %d watches with %d events",
		all, strings.Join(kinds, ", "), h.totals.locks, len(h.leases), h.totals.watches, events)
}

// forgetLocked drops what was checked. Writes of unknown outcome stay: they may
// still be applied.
func (h *History) forgetLocked(log *changeLog) {
	h.log = log.tail()
	h.operations = slices.DeleteFunc(h.operations, func(op *operation) bool {
		return op.outcome != unknown || op.applied != nil || !op.request.writes()
	})
	h.revisions = slices.Clone(h.revisions[max(0, len(h.revisions)-1):])
	h.holds = nil
	for _, w := range h.watches {
		n, _ := w.Received()
		h.totals.forgottenEvents += n
	}
	h.watches = nil
}
