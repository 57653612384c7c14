// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/raft/internal/storage"
)

const (
	// maxBatches limits the calls to the leader at one time. Meanwhile more
	// commands gather for the next call.
	maxBatches = 3
	// batchTimeout limits one call to the leader. Callers whose context is done
	// earlier do not wait for it.
	batchTimeout = 20 * time.Second
)

// forwarder holds the proposals that wait for a call to another member, the
// leader. A batch that was sent is never sent again: its outcome is the
// leader's response, or unknown. Proposals that were not sent, or that the leader
// refused, go back to their callers' goroutines, which look for the leader
// again.
type forwarder struct {
	*core
	wake chan struct{} // holds one: forwardQueued may have a batch to send

	mu     sync.Mutex
	queued []*proposal
	route  *leaderRoute
	sent   map[*sentBatch]bool // whose proposals are not all completed
	closed error               // why new proposals are refused
}

// leaderRoute is the calls to one leader. After a change of the leader its
// calls may still get responses for a while, and do not count against those to
// the next one.
type leaderRoute struct {
	leader uint64
	ctx    context.Context // of the calls
	cancel context.CancelFunc

	// Under forwarder.mu.
	calls  int
	expiry *time.Timer // cancels ctx; nil while the member leads
}

func newForwarder(c *core) *forwarder {
	return &forwarder{core: c, wake: make(chan struct{}, 1), sent: map[*sentBatch]bool{}}
}

func (f *forwarder) enqueue(p *proposal) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed != nil {
		return f.closed
	}
	f.queued = append(f.queued, p)
	f.wakeUp()
	return nil
}

func (f *forwarder) wakeUp() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// withdraw returns the outcome for a caller whose context is done.
func (f *forwarder) withdraw(p *proposal, cause error) outcome {
	f.mu.Lock()
	if i := slices.Index(f.queued, p); i >= 0 {
		f.queued = slices.Delete(f.queued, i, i+1)
		f.mu.Unlock()
		return outcome{err: fmt.Errorf("%w: %w", ErrNoLeader, cause)}
	}
	f.mu.Unlock()
	return p.abandon(cause)
}

// nextBatch returns the oldest proposals, if another call to the leader is allowed.
func (f *forwarder) nextBatch(leader uint64, open func() *leaderRoute) ([]*proposal, *leaderRoute) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.route == nil || f.route.leader != leader {
		f.route = open()
	}
	if len(f.queued) == 0 || f.route.calls >= maxBatches {
		return nil, nil
	}
	f.route.calls++
	return takeOldest(&f.queued), f.route
}

func (f *forwarder) callDone(route *leaderRoute) {
	f.mu.Lock()
	defer f.mu.Unlock()
	route.calls--
	f.wakeUp()
}

// follow records the current leader, or 0. Calls to a former leader are canceled after
// timeout. But a member that missed some heartbeats knows no leader for a moment:
// if the same one leads on, its calls do, too.
func (f *forwarder) follow(leader uint64, timeout time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.route
	switch {
	case r == nil:
	case r.leader != leader:
		if r.expiry == nil {
			r.expiry = time.AfterFunc(timeout, r.cancel)
		}
	case r.expiry != nil:
		if !r.expiry.Stop() {
			f.route = nil // its context is canceled
		}
		r.expiry = nil
	}
}

func (f *forwarder) failQueued(reason error) {
	f.mu.Lock()
	queued := f.queued
	f.queued = nil
	f.mu.Unlock()
	for _, p := range queued {
		p.done <- outcome{err: reason}
	}
}

func (f *forwarder) close(reason error) {
	f.mu.Lock()
	f.closed = reason
	f.mu.Unlock()
	f.failQueued(reason)
}

func (f *forwarder) forward(ctx context.Context, command []byte) outcome {
	p := &proposal{command: command, done: make(chan outcome, 1)}
	if err := f.enqueue(p); err != nil {
		return outcome{err: err}
	}
	select {
	case out := <-p.done:
		return out
	case <-ctx.Done():
		return f.withdraw(p, ctx.Err())
	}
}

var errLeadsItself = fmt.Errorf("%w: this member has become the leader", ErrNoLeader)

func (f *forwarder) forwardQueued() {
	for {
		_, changed := f.leadership.current()
		leader := f.leader()
		f.follow(leader, f.config.ElectionTimeout)
		switch leader {
		case 0:
		case f.config.Member:
			f.failQueued(errLeadsItself)
		default:
			f.forwardTo(leader)
		}
		select {
		case <-f.wake:
		case <-changed:
		case <-f.stopping:
			f.close(f.stoppedError())
			return
		}
	}
}

func (f *forwarder) forwardTo(leader uint64) {
	open := func() *leaderRoute {
		ctx, cancel := context.WithCancel(f.callCtx)
		return &leaderRoute{leader: leader, ctx: ctx, cancel: cancel}
	}
	for {
		batch, route := f.nextBatch(leader, open)
		if batch == nil {
			return
		}
		f.calls.Go(func() { f.forwardBatch(route, batch) })
	}
}

// forwardBatch sends a batch, and completes each proposal once this member has
// applied it, too.
func (f *forwarder) forwardBatch(route *leaderRoute, batch []*proposal) {
	f.metrics.batches.Observe(float64(len(batch)))
	body := encodeGroup(batch)
	sent := f.noteSent(body)
	defer f.forget(sent)
	calling, cancel := context.WithTimeout(route.ctx, batchTimeout)
	response, err := f.call(calling, route.leader, callPropose, acceptIndexes(body))
	cancel()
	f.callDone(route)
	var outs []outcome
	if err == nil {
		outs, err = decodeOutcomes(response, len(batch))
		if err != nil {
			err = fmt.Errorf("%w: %w", ErrUnknown, err)
		}
	}
	if errors.Is(err, ErrUnreachable) {
		err = fmt.Errorf("%w: %w", ErrNoLeader, err)
	}
	for i, p := range batch {
		if err != nil {
			p.done <- outcome{err: err}
			continue
		}
		p.done <- f.awaitResult(f.callCtx, outs[i], sent)
	}
}

// awaitResult returns out once this member has applied the entry.
func (f *forwarder) awaitResult(ctx context.Context, out outcome, sent *sentBatch) outcome {
	if out.err != nil {
		return out
	}
	if err := f.awaitApplied(ctx, out.index); err != nil {
		return outcome{err: fmt.Errorf("%w: %w", ErrUnknown, err)}
	}
	if out.large {
		return f.keptResult(sent, out)
	}
	return out
}

// handleProposals proposes another member's commands.
func (n *Node) handleProposals(ctx context.Context, from uint64, body []byte) ([]byte, error) {
	commands, err := appendGroup(nil, body)
	if err != nil {
		return nil, err
	}
	if !n.forwardedProposals.Start() {
		return nil, fmt.Errorf("%w: %s is stopping", ErrNoLeader, n.id)
	}
	defer n.forwardedProposals.Done()
	if _, err := n.requireLeadership(ctx); err != nil {
		return nil, err
	}
	if n.transport != nil {
		defer n.transport.FollowerWaits(serverID(from))()
	}
	ps := make([]*proposal, len(commands))
	for i, c := range commands {
		ps[i] = &proposal{command: c, done: make(chan outcome, 1)}
	}
	g, err := n.queue.enqueueAll(ps)
	if err != nil {
		return nil, err
	}
	if g != nil {
		n.submit(g, enqueueTimeout(ctx))
	}
	response := binary.AppendUvarint(nil, uint64(len(ps)))
	for _, p := range ps {
		response = appendOutcome(response, n.awaitOutcome(ctx, p), n.config.ReplyBytes)
	}
	return response, nil
}

func (n *Node) awaitOutcome(ctx context.Context, p *proposal) outcome {
	select {
	case out := <-p.done:
		return out
	case <-ctx.Done():
		return n.queue.withdraw(p, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err()))
	}
}

// appendOutcome appends an outcome to the response. Large results are left out.
// The response has at most limit bytes.
func appendOutcome(response []byte, out outcome, limit int) []byte {
	if out.err == nil && out.large {
		return storage.AppendUvarints(append(response, codeIndexOnly), out.index, uint64(out.position))
	}
	if size := len(response) + len(out.result); size > limit {
		out.err = fmt.Errorf("%w: it was carried out, "+
			"but its result of %d bytes is too large for the leader's response",
			ErrUnknown, len(out.result))
	}
	response = append(response, encodeError(out.err))
	response = binary.AppendUvarint(response, out.index)
	if out.err != nil {
		return storage.AppendText(response, out.err.Error())
	}
	return storage.AppendText(response, out.result)
}

func decodeOutcomes(response []byte, want int) ([]outcome, error) {
	r := storage.Decoder{Rest: response}
	if r.Uvarint() != uint64(want) {
		return nil, storage.ErrMessage
	}
	outs := make([]outcome, want)
	for i := range outs {
		code := r.Byte()
		outs[i].index = r.Uvarint()
		if code == codeIndexOnly {
			outs[i].large, outs[i].position = true, int(r.Uvarint())
			continue
		}
		text := r.Text()
		if code == 0 {
			outs[i].result = []byte(text)
		} else {
			outs[i].err = decodeError(code, text)
		}
	}
	if r.Bad || len(r.Rest) != 0 {
		return nil, storage.ErrMessage
	}
	return outs, nil
}
