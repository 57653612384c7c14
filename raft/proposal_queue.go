// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// How proposals become log entries (group commit).
//
// One group of proposals at a time is between its submission and its commit. A
// proposal that finds none there becomes a group of its own, which its caller's
// goroutine submits: a lone command costs three hand-offs (caller → hraft's
// main loop → hraft's apply goroutine → caller) and one fsync. Any other
// proposal is queued.
//
// When a group is committed it reaches the apply goroutine, which calls
// committed; then submitQueued makes the next group of everything that is
// queued, up to maxGroupBytes. So groups grow while the disk is busy, and one
// group is written while the previous one is applied. The queue waits for the
// commit and not for the write, because hraft's main loop chooses at random
// between a new entry and a commit: a group submitted earlier would often be
// written before the previous one is applied. If applying is slow,
// maxSubmittedGroups pauses the queue.
//
// The apply goroutine returns the results (complete). Of hraft's own responses
// only errors matter, and handleRefusals waits for them. The goroutine that
// removes a group from submitted completes it, so each is completed once.
const maxSubmittedGroups = 3

// proposal is one command and its caller. done gets one outcome and has room
// for it, so that nobody waits for a caller that has gone.
type proposal struct {
	command []byte
	barrier bool // no command: it commits an entry of the leader's own term
	done    chan outcome
}

type outcome struct {
	result      []byte
	index, term uint64 // of the entry
	position    int    // of the command in the entry
	large       bool   // the results of the entry are large (forward_results.go)
	err         error
}

// group is the proposals of one log entry.
type group struct {
	proposals  []*proposal
	created    time.Time
	data       []byte // of the entry; the address of its first byte identifies the entry when it is applied
	index      uint64 // of the entry; set by the apply goroutine before it completes the group
	committing bool   // under proposalQueue.mu: submitted, and not yet committed
}

// proposalQueue holds the proposals that wait for the next entry, and the
// groups that are submitted.
type proposalQueue struct {
	wake    chan struct{} // holds one: nextGroup may have a group
	drained chan struct{} // closed once closed is set and all proposals are completed
	large   int           // an entry's results are large above this

	mu            sync.Mutex // protects everything below
	queued        []*proposal
	committing    bool          // a group is submitted, and not yet committed
	submitted     []*group      // not completed yet, oldest first
	closed        error         // why new proposals are refused, for good
	drainedClosed bool          // drained is closed
	paused        bool          // new proposals are refused until resume
	idle          chan struct{} // if set, closed once all proposals are completed
}

func newProposalQueue() *proposalQueue {
	return &proposalQueue{wake: make(chan struct{}, 1), drained: make(chan struct{}), large: largeResults}
}

// enqueue adds a proposal. If it returns a group, the caller must submit that.
func (q *proposalQueue) enqueue(p *proposal) (*group, error) { return q.enqueueAll([]*proposal{p}) }

// enqueueAll is enqueue for several proposals, such as another member's.
func (q *proposalQueue) enqueueAll(ps []*proposal) (*group, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.refusalLocked(len(ps) == 1 && ps[0].barrier); err != nil {
		return nil, err
	}
	if !q.readyLocked() || len(q.queued) > 0 {
		q.queued = append(q.queued, ps...)
		return nil, nil
	}
	return q.newGroupLocked(slices.Clone(ps)), nil
}

var errTransferring = fmt.Errorf("%w: leadership is being transferred", ErrNoLeader)

func (q *proposalQueue) refusalLocked(barrier bool) error {
	if q.closed == nil && q.paused && !barrier {
		return errTransferring
	}
	return q.closed
}

// pause refuses new proposals until resume. The channel is closed when all
// earlier ones are completed.
func (q *proposalQueue) pause() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.paused, q.idle = true, make(chan struct{})
	idle := q.idle
	q.checkDrainedLocked()
	return idle
}

func (q *proposalQueue) resume() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.paused, q.idle = false, nil
}

func (q *proposalQueue) readyLocked() bool {
	return !q.committing && len(q.submitted) < maxSubmittedGroups
}

func (q *proposalQueue) newGroupLocked(proposals []*proposal) *group {
	g := &group{proposals: proposals, created: time.Now(), committing: true}
	q.committing = true
	q.submitted = append(q.submitted, g)
	return g
}

func (q *proposalQueue) nextGroup() *group {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.readyLocked() || len(q.queued) == 0 {
		return nil
	}
	return q.newGroupLocked(takeOldest(&q.queued))
}

// takeOldest removes and returns the oldest proposals: up to maxGroupBytes, or one
// larger command.
func takeOldest(queued *[]*proposal) []*proposal {
	n, bytes := 0, 0
	for _, p := range *queued {
		bytes += len(p.command)
		if n > 0 && bytes > maxGroupBytes {
			break
		}
		n++
	}
	oldest := slices.Clone((*queued)[:n])
	*queued = slices.Delete(*queued, 0, n)
	return oldest
}

// withdraw returns the outcome for a caller whose context is done.
func (q *proposalQueue) withdraw(p *proposal, cause error) outcome {
	q.mu.Lock()
	if i := slices.Index(q.queued, p); i >= 0 {
		q.queued = slices.Delete(q.queued, i, i+1)
		q.checkDrainedLocked()
		q.mu.Unlock()
		return outcome{err: fmt.Errorf("raft: propose: %w", cause)}
	}
	q.mu.Unlock()
	return p.abandon(cause)
}

// abandon returns the outcome of a proposal that has left its queue, without waiting for it.
func (p *proposal) abandon(cause error) outcome {
	select {
	case out := <-p.done:
		return out
	default:
		return outcome{err: fmt.Errorf("%w: %w", ErrUnknown, cause)}
	}
}

// setData sets the entry's data, by which committed recognizes the group.
func (q *proposalQueue) setData(g *group, data []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	g.data = data
}

// committed is called when a committed entry is about to be applied. It returns
// the entry's group, or nil if its proposals are not of this member.
func (q *proposalQueue) committed(data []byte) *group {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, g := range q.submitted {
		if g.committing && len(g.data) > 0 && &g.data[0] == &data[0] {
			g.committing, q.committing = false, false
			q.wakeLocked()
			return g
		}
	}
	return nil
}

// complete delivers the results of an applied group to its proposals.
func (q *proposalQueue) complete(g *group, results [][]byte, term uint64) {
	if !q.take(g) {
		return
	}
	large := sizeOf(results) > q.large
	position := 0
	for _, p := range g.proposals {
		if p.barrier {
			p.done <- outcome{index: g.index, term: term}
			continue
		}
		p.done <- outcome{result: results[position], index: g.index, term: term, position: position, large: large}
		position++
	}
}

// fail fails the proposals of a group that hraft refused or lost.
func (q *proposalQueue) fail(g *group, err error) {
	if !q.take(g) {
		return
	}
	for _, p := range g.proposals {
		p.done <- outcome{err: err}
	}
}

// take removes a group. Only the caller that gets true may complete its
// proposals.
func (q *proposalQueue) take(g *group) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.submitted, g)
	if i < 0 {
		return false
	}
	q.submitted = slices.Delete(q.submitted, i, i+1)
	if g.committing {
		g.committing, q.committing = false, false
	}
	q.wakeLocked()
	q.checkDrainedLocked()
	return true
}

// close refuses new proposals. The first reason is kept.
func (q *proposalQueue) close(reason error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed == nil {
		q.closed = reason
	}
	q.checkDrainedLocked()
}

// abort refuses new proposals and fails all others: queued ones with reason,
// and submitted ones with ErrUnknown and reason.
func (q *proposalQueue) abort(reason error) {
	q.close(reason)
	q.mu.Lock()
	queued, submitted := q.queued, slices.Clone(q.submitted)
	q.queued = nil
	q.checkDrainedLocked()
	q.mu.Unlock()
	for _, p := range queued {
		p.done <- outcome{err: reason}
	}
	for _, g := range submitted {
		q.fail(g, fmt.Errorf("%w: %w", ErrUnknown, reason))
	}
}

func (q *proposalQueue) hasQueued() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.queued) > 0
}

func (q *proposalQueue) pending() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := len(q.queued)
	for _, g := range q.submitted {
		n += len(g.proposals)
	}
	return n
}

func (q *proposalQueue) wakeLocked() {
	if len(q.queued) == 0 || !q.readyLocked() {
		return
	}
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

func (q *proposalQueue) checkDrainedLocked() {
	if len(q.queued) > 0 || len(q.submitted) > 0 {
		return
	}
	if q.idle != nil {
		close(q.idle)
		q.idle = nil
	}
	if q.closed != nil && !q.drainedClosed {
		q.drainedClosed = true
		close(q.drained)
	}
}
