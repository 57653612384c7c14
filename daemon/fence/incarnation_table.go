// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/raft"
)

const (
	// maxIncarnations limits the incarnations that are remembered per member.
	maxIncarnations = 8

	// KeepRefused is how long the status shows a refused incarnation.
	KeepRefused = 24 * time.Hour
)

// Incarnations is what an incarnation knows of itself and of the other members' incarnations. An
// incarnation is refused if it has found that it must stop. The methods are safe for concurrent use.
type Incarnations struct {
	mayVote chan struct{} // closed, under mu, once this member may vote
	opened  time.Time     // when this incarnation started, for measuring durations
	clock   int64         // the same in Unix nanoseconds; the least value of own.Started

	mu sync.Mutex // guards the fields below

	// About this incarnation.
	own         *admin.Incarnation // without its present term and entry, which Describe adds
	stopping    bool               // it is a duplicate or outdated
	confirmedBy map[uint64]bool    // the members whose knowledge has not stopped it

	// About the other members, by their IDs.
	known     map[uint64][]heard          // the one heard from last is at the end
	lastCall  map[uint64]time.Time        // when the member last called this one
	lastHeard map[uint64]time.Time        // when it last called or responded
	refused   []*admin.RefusedIncarnation // of all members, oldest first
}

// heard is the latest report of another member's incarnation.
type heard struct {
	report *admin.Incarnation
	at     time.Time
}

// NewIncarnations begins an incarnation that others reach at address.
func NewIncarnations(address string) *Incarnations {
	now := time.Now()
	return &Incarnations{
		mayVote:     make(chan struct{}),
		opened:      now,
		clock:       now.UnixNano(),
		own:         &admin.Incarnation{Id: cluster.NewID(), Address: address},
		confirmedBy: map[uint64]bool{},
		known:       map[uint64][]heard{},
		lastCall:    map[uint64]time.Time{},
		lastHeard:   map[uint64]time.Time{},
	}
}

// StartAt sets what this member had on its disk when it started. It must be called before the
// member receives entries, which would hide that the disk was outdated.
func (t *Incarnations) StartAt(s raft.Status) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.own.StartTerm = s.Term
	t.own.StartIndex = s.Last
}

// ID returns the ID of this incarnation.
func (t *Incarnations) ID() uint64 { return t.own.Id } // it never changes, so it needs no lock

// Describe returns this incarnation as the others should know it.
func (t *Incarnations) Describe(now raft.Status) *admin.Incarnation {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := proto.CloneOf(t.own)
	own.Term = now.Term
	own.Applied = now.Applied
	return own
}

// Of returns the incarnations of another member that this one has heard from itself, except those
// that were refused, each with the time since its last report.
func (t *Incarnations) Of(member uint64) (known []*admin.Incarnation) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.known[member] {
		k := proto.CloneOf(h.report)
		k.Silence = int64(time.Since(h.at))
		known = append(known, k)
	}
	return known
}

// remember replaces what is known of another member's incarnation by its latest report. It returns
// true if the incarnation says for the first time that it is refused.
func (t *Incarnations) remember(member uint64, report *admin.Incarnation) (newlyRefused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastHeard[member] = time.Now()
	var known []heard
	for _, h := range t.known[member] {
		if h.report.Id != report.Id {
			known = append(known, h)
		}
	}
	if report.Refused != "" {
		// A refused copy is forgotten. It may have received entries that the original lacks, and
		// would make the original look outdated at its next start.
		t.known[member] = known
		return t.noteRefusalLocked(member, report)
	}
	known = append(known, heard{report, time.Now()})
	excess := max(0, len(known)-maxIncarnations)
	t.known[member] = known[excess:]
	return false
}

// noteRefusalLocked adds a refused incarnation to the status, and reports whether it was new there.
func (t *Incarnations) noteRefusalLocked(member uint64, report *admin.Incarnation) (added bool) {
	for _, r := range t.refused {
		if r.Incarnation == report.Id {
			return false
		}
	}
	t.refused = append(t.refused, &admin.RefusedIncarnation{
		Member:      member,
		Incarnation: report.Id,
		Address:     report.Address,
		Reason:      report.Refused,
		Time:        timestamppb.Now(),
	})
	return true
}

// RecentlyRefused returns the incarnations that were refused within KeepRefused, oldest first.
func (t *Incarnations) RecentlyRefused() []*admin.RefusedIncarnation {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refused = slices.DeleteFunc(t.refused, func(r *admin.RefusedIncarnation) bool {
		return time.Since(r.Time.AsTime()) > KeepRefused
	})
	return slices.Clone(t.refused)
}

// noteCall notes that another member has called, and so exchanged what both know.
func (t *Incarnations) noteCall(by uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastCall[by] = time.Now()
}

// mustCall reports whether this incarnation should begin an exchange with a member. It need not if
// that member has called within the last Interval. One that must stop always calls, to say why.
func (t *Incarnations) mustCall(member uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	last, hasCalled := t.lastCall[member]
	calledRecently := hasCalled && time.Since(last) < ExchangeInterval
	return t.stopping || !calledRecently
}

// HeardWithin reports whether a member has called or responded in the last interval.
func (t *Incarnations) HeardWithin(member uint64, interval time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	last, hasHeard := t.lastHeard[member]
	return hasHeard && time.Since(last) < interval
}

// Silence returns for how long this incarnation has not heard from a member. If it never has, that
// is the time since its own start.
func (t *Incarnations) Silence(member uint64) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last, hasHeard := t.lastHeard[member]; hasHeard {
		return time.Since(last)
	}
	return time.Since(t.opened)
}
