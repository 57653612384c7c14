// SPDX-License-Identifier: Apache-2.0

package incarnation

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/raft"
)

// Table is what an incarnation knows of itself and of the others. It is safe for
// concurrent use.
type Table struct {
	mayVote chan struct{} // closed once a majority has told what it knows of this member

	mu       sync.Mutex
	own      *admin.Incarnation              // without its present term and entry
	clock    int64                           // when this one started; own.Started is set at the first exchange
	judged   bool                            // this one must stop
	known    map[uint64][]*admin.Incarnation // by member; the one heard of last is at the end
	informed map[uint64]bool                 // members that have told what they know of this one
	calls    map[uint64]time.Time            // when other members last told what they know
	heard    map[uint64]time.Time            // when they last called or responded
	opened   time.Time
	refused  []*admin.RefusedIncarnation // oldest first
}

const (
	// maxIncarnations limits the incarnations that are remembered per member.
	maxIncarnations = 8
	// KeepRefused is how long the status shows a refused incarnation.
	KeepRefused = 24 * time.Hour
)

// NewTable begins an incarnation that others reach at address.
func NewTable(address string) *Table {
	return &Table{
		mayVote: make(chan struct{}),
		own:     &admin.Incarnation{Id: cluster.NewID(), Address: address},
		clock:   time.Now().UnixNano(),
		known:   map[uint64][]*admin.Incarnation{}, informed: map[uint64]bool{}, calls: map[uint64]time.Time{},
		heard: map[uint64]time.Time{}, opened: time.Now(),
	}
}

// StartAt sets what this member had on its disk when it started.
func (i *Table) StartAt(s raft.Status) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.own.StartTerm, i.own.StartIndex = s.Term, s.Last
}

// Describe returns this incarnation as the others should know it.
func (i *Table) Describe(now raft.Status) *admin.Incarnation {
	i.mu.Lock()
	defer i.mu.Unlock()
	own := proto.CloneOf(i.own)
	own.Term, own.Applied = now.Term, now.Applied
	return own
}

// ID returns the ID of this incarnation.
func (i *Table) ID() uint64 { return i.own.Id } // it never changes

// Of returns the known incarnations of a member.
func (i *Table) Of(member uint64) []*admin.Incarnation {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.known[member])
}

// remember replaces what is known of another member's incarnation. It returns true
// if the incarnation says for the first time that it must stop.
func (i *Table) remember(member uint64, heard *admin.Incarnation) (refused bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.heard[member] = time.Now()
	others := slices.DeleteFunc(slices.Clone(i.known[member]), func(k *admin.Incarnation) bool { return k.Id == heard.Id })
	if heard.Refused == "" {
		others = append(others, heard)
		i.known[member] = others[max(0, len(others)-maxIncarnations):]
		return false
	}
	i.known[member] = others // it does not count for later ones
	if slices.ContainsFunc(i.refused, func(r *admin.RefusedIncarnation) bool { return r.Incarnation == heard.Id }) {
		return false
	}
	i.refused = append(i.refused, &admin.RefusedIncarnation{
		Member: member, Incarnation: heard.Id, Address: heard.Address, Reason: heard.Refused, Time: timestamppb.Now(),
	})
	return true
}

// RecentlyRefused returns the incarnations that the status shows.
func (i *Table) RecentlyRefused() []*admin.RefusedIncarnation {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.refused = slices.DeleteFunc(i.refused, func(r *admin.RefusedIncarnation) bool { return time.Since(r.Time.AsTime()) > KeepRefused })
	return slices.Clone(i.refused)
}

// noteCall notes that another member has called, and so exchanged what both know.
func (i *Table) noteCall(by uint64) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.calls[by] = time.Now()
}

// calledWithin reports whether a member has called in the last interval. One that must
// stop calls all the same, to tell why.
func (i *Table) calledWithin(by uint64, interval time.Duration) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	called, ok := i.calls[by]
	return ok && !i.judged && time.Since(called) < interval
}

// HeardWithin reports whether a member has called or responded in the last interval.
func (i *Table) HeardWithin(member uint64, interval time.Duration) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	heard, ok := i.heard[member]
	return ok && time.Since(heard) < interval
}

// Silence returns for how long this incarnation has not heard from a member.
func (i *Table) Silence(member uint64) time.Duration {
	i.mu.Lock()
	defer i.mu.Unlock()
	if heard, ok := i.heard[member]; ok {
		return time.Since(heard)
	}
	return time.Since(i.opened)
}
