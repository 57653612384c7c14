// SPDX-License-Identifier: Apache-2.0

package incarnation

import (
	"slices"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

// The reasons why an incarnation must stop. They are part of the protocol.
const (
	Duplicate = "duplicate"
	Outdated  = "outdated"
)

// MayVote returns a channel that is closed once this member may vote.
func (i *Table) MayVote() <-chan struct{} { return i.mayVote }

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

func (i *Table) mustStop() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.judged
}
