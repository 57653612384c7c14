// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// AwaitReadIndex returns when this member has applied every command whose
// result any member had returned before the call. A read after it is
// linearizable. Each of its four steps is needed:
//
//  1. The leader has applied an entry of its own term. Before that its commit
//     index may lack what its predecessor acknowledged.
//  2. The leader records its commit index as the read index: everything that was
//     acknowledged is at or below it.
//  3. The leader confirms, after step 2, that it still leads. A deposed leader
//     does not know newer commits. Concurrent readers share the calls to the
//     other voters. A sole voter needs none, because nobody is elected without
//     its vote.
//  4. This member has applied everything up to the read index, which happens on
//     another goroutine after the commit.
//
// A follower or learner asks the leader to take steps 1 to 3, and its
// concurrent readers share that call, too. The call contains the caller's term:
// with a voter in the same term the leader of three members has its majority,
// and asks nobody else.
//
// Other members have also confirmed what this one has applied (digest.go).
//
// It waits for a leader as long as ctx allows, and fails with ErrNoLeader or
// ErrStopped.
func (n *Node) AwaitReadIndex(ctx context.Context) error {
	err := n.reads.waitReadIndex(ctx)
	if err != nil {
		n.metrics.readsFailed.Inc()
		return err
	}
	n.replay.endReplay()
	return nil
}

// ConfirmLeadership returns nil if this member leads in term and no other
// member has led since the call began. So everything that it did in this term
// until then comes before the actions of any later leader. It fails with
// ErrNoLeader, ErrStopped or ctx's error.
func (n *Node) ConfirmLeadership(ctx context.Context, term uint64) error {
	if err := n.checkRunning(); err != nil {
		return err
	}
	l, _ := n.leadership.current()
	if l.isReady() && l.term == term {
		if _, err := n.reads.readIndex(ctx, l); err != nil {
			return err
		}
		if held, _ := n.leadership.current(); held == l { // else a later term was confirmed
			return nil
		}
	}
	return fmt.Errorf("%w: %s does not lead in term %d", ErrNoLeader, n.id, term)
}

// reader serves linearizable reads, of this member and of its followers.
type reader struct {
	*core
	digests *digestChecks

	localReads    *readBatches
	remoteReads   *readBatches  // that ask another member, the leader
	lastConfirmer atomic.Uint64 // the member that last confirmed this one's leadership
}

func (r *reader) waitReadIndex(ctx context.Context) error {
	for {
		l, err := r.awaitLeader(ctx)
		if err != nil {
			return err
		}
		var at readPoint
		if l != nil { // step 1 is done
			at, err = r.readIndex(ctx, l) // steps 2 and 3
		} else {
			at, err = r.awaitBatch(ctx, r.remoteReads.join())
		}
		if err == nil {
			err = r.awaitApplied(ctx, at.index) // step 4
		}
		if err == nil && l != nil {
			err = r.digests.confirmDigest(ctx, l.index)
		} else if err == nil {
			err = r.digests.checkLeaderDigest(ctx, at.leaders)
		}
		if err == nil || !r.awaitRetry(ctx, err) {
			return err
		}
	}
}

// readPoint is what a linearizable read waits for.
type readPoint struct {
	index   uint64
	leaders indexedDigest // at index; zero if the leader has sent none
}

func (r *reader) readIndex(ctx context.Context, l *leadership) (readPoint, error) {
	index := r.commitIndex()
	if r.raft.State() == hraft.Leader && r.raft.CurrentTerm() == l.term && r.isSoleVoter() {
		return readPoint{index: index}, nil
	}
	return r.awaitBatch(ctx, r.localReads.join())
}

// confirmReadIndex records the commit index and then confirms that this member
// led when it did.
//
// It asks the other voters for their terms: if a majority is still in the
// leader's term after the index was noted, nobody else had been elected before.
// hraft's own VerifyLeader counts responses to heartbeats that were sent earlier:
// a leader whose process was paused could read such a response and take it for a
// confirmation.
func (r *reader) confirmReadIndex() (readPoint, error) {
	l, _ := r.leadership.current()
	if !l.isReady() {
		return readPoint{}, fmt.Errorf("%w: %s is no longer the leader", ErrNoLeader, r.id)
	}
	index := r.commitIndex()
	ctx, cancel := context.WithTimeout(r.callCtx, r.config.ElectionTimeout)
	defer cancel()
	return readPoint{index: index}, r.confirmTerm(ctx, l.term)
}

// hedgeDelay is how long confirmTerm waits for a voter before it asks the
// others, too. A healthy one responds many times faster.
const hedgeDelay = 5 * time.Millisecond

// confirmTerm returns nil if a majority of the voters has been in term since
// the call. It asks no more voters than needed, the last confirmer first, and
// all others when one of them is slow or in another term.
func (r *reader) confirmTerm(ctx context.Context, term uint64) error {
	voters, inTerm, others := r.countVoters(term, 0)
	responses := make(chan uint64, len(others))
	ask := func(members []uint64) {
		for _, member := range members {
			r.calls.Go(func() {
				now, err := r.callNumber(ctx, member, callTerm, nil)
				if err != nil || now != term {
					member = 0
				}
				responses <- member
			})
		}
	}
	first := others[:min(len(others), max(0, voters/2+1-inTerm))]
	rest := others[len(first):]
	ask(first)
	hedge := time.NewTimer(hedgeDelay)
	defer hedge.Stop()
	for waiting := len(others); inTerm <= voters/2 && waiting > 0; {
		select {
		case member := <-responses:
			waiting--
			if member != 0 {
				inTerm++
				r.lastConfirmer.Store(member)
				continue
			}
		case <-hedge.C:
		}
		ask(rest)
		rest = nil
	}
	if inTerm > voters/2 {
		return nil
	}
	return fmt.Errorf("%w: %d of %d voters follow %s", ErrNoLeader, inTerm, voters, r.id)
}

// countVoters counts the voters, and those known to be in term: this member if
// it leads, and the caller of a request. The others are returned in the order
// in which to ask them.
func (r *reader) countVoters(term, caller uint64) (voters, inTerm int, others []uint64) {
	for _, s := range r.voters() {
		voters++
		switch member := memberOf(s.ID); {
		case s.ID == r.id:
			if r.raft.State() == hraft.Leader && r.raft.CurrentTerm() == term {
				inTerm++
			}
		case member == caller:
			inTerm++
		case member == r.lastConfirmer.Load():
			others = slices.Insert(others, 0, member)
		default:
			others = append(others, member)
		}
	}
	return voters, inTerm, others
}

// readIndexFor returns the read index for a member that called in the leader's
// term, if the two are a majority. Then no other leader was elected before the
// call, so this one knows everything that was acknowledged until then, and need
// not ask anybody else.
func (r *reader) readIndexFor(l *leadership, from uint64, body []byte) (index uint64, ok bool) {
	term, rest, ok := storage.CutUvarint(body)
	if !ok || len(rest) != 0 || term != l.term {
		return 0, false
	}
	index = r.commitIndex()
	voters, inTerm, _ := r.countVoters(term, from)
	return index, inTerm > voters/2
}

func (r *reader) handleReadIndex(ctx context.Context, from uint64, kind byte, body []byte) ([]byte, error) {
	l, err := r.requireLeadership(ctx)
	if err != nil {
		return nil, err
	}
	index, ok := r.readIndexFor(l, from, body)
	if !ok {
		at, err := r.readIndex(ctx, l)
		if err == nil {
			err = r.digests.confirmDigest(ctx, l.index)
		}
		if err != nil {
			return nil, err
		}
		index = at.index
	}
	r.sendCommitTo(from)
	if kind == callReadIndex {
		return storage.EncodeNumber(index), nil
	}
	if err := r.awaitApplied(ctx, index); err != nil {
		return nil, err
	}
	own := r.digests.digestAt(index)
	if own.index == 0 {
		return nil, fmt.Errorf("%w: %s no longer knows its digest at entry %d", ErrNoLeader, r.id, index)
	}
	return appendDigest(nil, own), nil
}

// sendCommitTo sends the commit index to a follower that waits for it.
func (r *reader) sendCommitTo(member uint64) {
	if r.transport != nil && !r.queue.hasQueued() {
		r.transport.SendCommitTo(serverID(member))
	}
}

// remoteReadIndex asks the leader for the read index, and for its digest if this
// member has one: only then does the leader know that call for certain.
func (r *reader) remoteReadIndex() (readPoint, error) {
	leader := r.leader()
	if leader == 0 || leader == r.config.Member {
		return readPoint{}, fmt.Errorf("%w: no other member leads", ErrNoLeader)
	}
	kind := callReadIndex
	if r.digests.digestAt(r.machine.AppliedIndex()).digest != 0 {
		kind = callReadPoint
	}
	ctx, cancel := context.WithTimeout(r.callCtx, 2*r.config.ElectionTimeout)
	defer cancel()
	// All readers that share this call have arrived, so the term is read after
	// their calls.
	response, err := r.call(ctx, leader, kind, storage.EncodeNumber(r.raft.CurrentTerm()))
	if errors.Is(err, ErrUnknown) { // the call has changed nothing, so the readers may repeat it
		return readPoint{}, fmt.Errorf("%w: %v", ErrNoLeader, err)
	}
	if err != nil {
		return readPoint{}, fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	d := storage.Decoder{Rest: response}
	at := readPoint{index: d.Uvarint()}
	if kind == callReadPoint {
		at.leaders = indexedDigest{at.index, uint32(d.Uvarint())}
	}
	if d.Bad || len(d.Rest) != 0 {
		return readPoint{}, fmt.Errorf("%w: %w", ErrNoLeader, storage.ErrMessage)
	}
	return at, nil
}

// readBatches lets concurrent readers share one request for a read index.
type readBatches struct {
	wanted chan struct{} // holds one: next has readers

	mu   sync.Mutex
	next *readBatch // whose request has not begun; nil if nobody waits
}

type readBatch struct {
	done  chan struct{} // closed when point and err are set
	point readPoint
	err   error
}

func newReadBatches() *readBatches { return &readBatches{wanted: make(chan struct{}, 1)} }

// join returns the batch whose request has not begun yet: an earlier one could
// return an index from before the call.
func (r *readBatches) join() *readBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &readBatch{done: make(chan struct{})}
		select {
		case r.wanted <- struct{}{}:
		default:
		}
	}
	return r.next
}

func (r *readBatches) take() *readBatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	taken := r.next
	r.next = nil
	return taken
}

// serve makes one request after another until stop is closed.
func (r *readBatches) serve(stop <-chan struct{}, request func() (readPoint, error)) {
	for {
		select {
		case <-r.wanted:
		case <-stop:
			return
		}
		batch := r.take()
		if batch == nil {
			continue
		}
		batch.point, batch.err = request()
		close(batch.done)
	}
}
