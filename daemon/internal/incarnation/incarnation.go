// SPDX-License-Identifier: Apache-2.0

// Package incarnation stops a member that runs twice, or on outdated data.
//
// Data directories are copied, and machines are restored from old snapshots. Then
// two processes act as one member, or one has forgotten votes and entries that the
// others count on. Either way, acknowledged writes can be lost.
//
// An incarnation is one start of a member, until it stops. Every second, members
// exchange what they know of each other's incarnations ([Exchange]):
//
//	A                                                       B
//	│  I am 7f, started at entry 95, now at entry 120       │
//	├──────────────────────────────────────────────────────►│ remembers it
//	│  of A I know 3c, last at entry 95, and 7f, at 120     │
//	│◄──────────────────────────────────────────────────────┤
//
// Each incarnation judges itself. It must stop if an older one of its member
//   - has heard of it: both run, and this one is the duplicate;
//   - had a term or entries that this one lacked when it started: its data
//     directory is outdated.
//
// Neither happens after a normal restart, however late a message arrives: the
// older incarnation stopped before anybody could hear of the new one, and left its
// term and log on the disk. Addresses and clocks do not matter.
//
// All this is kept in memory only. Members that restart together bring each other
// up to date, and then no longer depend on what a third one has forgotten.
//
// Package raft does not vote before [Table.MayVote] allows it. Package splitbrain reports
// the cases that no member can decide.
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

// The reasons why an incarnation must stop. They are part of the protocol.
const (
	Duplicate = "duplicate"
	Outdated  = "outdated"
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

// MayVote returns a channel that is closed once this member may vote.
func (i *Table) MayVote() <-chan struct{} { return i.mayVote }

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

// judge learns what another member knows of this one's incarnations. If this one
// must stop, it returns the reason and the older incarnation, the first time only.
// The caller has read now after it received the message.
func (i *Table) judge(known []*admin.Incarnation, now raft.Status) (reason string, older *admin.Incarnation) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.judged {
		return "", nil
	}
	i.orderLocked(known)
	reason, older = i.reasonLocked(known, now)
	i.judged = reason != ""
	return reason, older
}

// refuse sets the reason that the other members are told.
func (i *Table) refuse(reason string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.own.Refused, i.judged = reason, true
}

// orderLocked makes this incarnation younger than all that are known at the first
// exchange, because its clock may be wrong. Later its place must not change.
func (i *Table) orderLocked(known []*admin.Incarnation) {
	if i.own.Started == 0 {
		i.own.Started = i.clock
		for _, k := range known {
			i.own.Started = max(i.own.Started, k.Started+1)
		}
	}
	for _, k := range known {
		if k.Id != i.own.Id && !slices.Contains(i.own.Knows, k.Id) {
			i.own.Knows = append(i.own.Knows, k.Id)
		}
	}
}

func (i *Table) reasonLocked(known []*admin.Incarnation, now raft.Status) (string, *admin.Incarnation) {
	for _, k := range known {
		if olderThan(k, i.own) && slices.Contains(k.Knows, i.own.Id) {
			return Duplicate, k
		}
	}
	for _, k := range known {
		if olderThan(k, i.own) && behind(i.own.StartTerm, i.own.StartIndex, k) ||
			k.Id == i.own.Id && behind(now.Term, now.Applied, k) { // the machine's memory was restored, too
			return Outdated, k
		}
	}
	return "", nil
}

// olderThan orders the incarnations of a member in the same way everywhere. One
// that has not exchanged anything yet is older than none.
func olderThan(a, b *admin.Incarnation) bool {
	return a.Started != 0 && (a.Started < b.Started || a.Started == b.Started && a.Id < b.Id)
}

// behind reports whether a term and an entry come before those that an incarnation
// has had.
func behind(term, index uint64, than *admin.Incarnation) bool {
	return term < than.Term || term == than.Term && index < than.Applied
}

// confirm notes that a member has told what it knows, and that this one may go on.
// Once a majority of the voters has, this member may vote.
func (i *Table) confirm(by uint64, members []raft.Member) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.informed[by] = true
	voters, informed := 0, 0
	for _, m := range members {
		if m.Learner {
			continue
		}
		voters++
		if i.informed[m.ID] {
			informed++
		}
	}
	if informed > voters/2 || voters == 0 {
		i.allowVotesLocked()
	}
}

func (i *Table) allowVotes() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.allowVotesLocked()
}

func (i *Table) allowVotesLocked() {
	if i.judged {
		return
	}
	select {
	case <-i.mayVote:
	default:
		close(i.mayVote)
	}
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

func (i *Table) mustStop() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.judged
}
