// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// leadership is one period in which this member leads.
type leadership struct {
	term  uint64 // of the barrier entry that began it; valid once ready is closed
	index uint64 // of that entry
	began time.Time
	ready chan struct{} // closed when that entry has been applied
	lost  chan struct{} // closed when the period is over
}

// isReady reports whether the leader has applied an entry of its own term.
func (l *leadership) isReady() bool {
	if l == nil {
		return false
	}
	select {
	case <-l.ready:
		return true
	default:
		return false
	}
}

type leadershipTracker struct {
	mu      sync.Mutex
	held    *leadership   // nil while this member does not lead
	changed chan struct{} // closed and replaced when held, its readiness or the known leader changes
}

func newLeadershipTracker() *leadershipTracker {
	return &leadershipTracker{changed: make(chan struct{})}
}

func (t *leadershipTracker) current() (held *leadership, changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.held, t.changed
}

func (t *leadershipTracker) begin() *leadership {
	t.end()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held = &leadership{began: time.Now(), ready: make(chan struct{}), lost: make(chan struct{})}
	t.notifyLocked()
	return t.held
}

func (t *leadershipTracker) ready(l *leadership, barrier storage.Position) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l.index, l.term = barrier.Index, barrier.Term
	close(l.ready)
	t.notifyLocked()
}

func (t *leadershipTracker) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.held == nil {
		return
	}
	close(t.held.lost)
	t.held = nil
	t.notifyLocked()
}

func (t *leadershipTracker) notify() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notifyLocked()
}

func (t *leadershipTracker) notifyLocked() {
	close(t.changed)
	t.changed = make(chan struct{})
}

// watchLeadership follows this member's elections until hraft has stopped.
//
// becomeLeader waits for hraft's main loop, so that loop must never wait for this
// goroutine, as it would at a full NotifyCh. LeaderCh drops the older report instead.
// A victory may thus follow a victory, and every report ends the previous leadership.
func (n *Node) watchLeadership() {
	for {
		select {
		case leads := <-n.elections:
			n.leadership.end()
			if leads {
				n.becomeLeader()
			}
		case <-n.raftStopped:
			n.leadership.end()
			return
		}
	}
}

// barrierTimeout is how long hraft may refuse the barrier of a leader, in
// election timeouts.
const barrierTimeout = 10

// becomeLeader begins a leadership with a barrier entry. Until that is applied
// the leader cannot know what its predecessors committed.
//
// A leader whose barrier is refused would keep the others from electing one that
// can commit. So the barrier is proposed again for a while, and then the member
// stops.
func (n *Node) becomeLeader() {
	l := n.leadership.begin()
	for began := time.Now(); ; {
		out := n.proposeHere(context.Background(), nil, true)
		switch {
		case out.err == nil:
			n.leadership.ready(l, storage.Position{Index: out.index, Term: out.term})
			return
		case !errors.Is(out.err, ErrNoLeader), n.raft.State() != hraft.Leader, len(n.elections) > 0:
			return // leadership was lost, which hraft reports next, or the node is stopping
		case time.Since(began) > barrierTimeout*n.config.ElectionTimeout:
			n.fail(fmt.Errorf("this member leads, but raft accepts no entry: %w", out.err))
			return
		}
		select {
		case <-time.After(n.config.ElectionTimeout / 20):
		case <-n.stopping:
			return
		}
	}
}

// watchLeaderChanges follows the known leader until hraft has stopped.
func (n *Node) watchLeaderChanges() {
	for {
		select {
		case o := <-n.leaderChanges:
			n.logLeaderChange(o)
		case <-n.raftStopped:
			return
		}
	}
}

func (n *Node) logLeaderChange(o hraft.Observation) {
	n.leadership.notify()
	l := o.Data.(hraft.LeaderObservation) // the observer passes no others
	if l.LeaderID == "" {
		n.config.Logger.Info("no leader", "term", n.raft.CurrentTerm())
		return
	}
	n.metrics.leaderChanges.Inc()
	n.config.Logger.Info("leader changed", "leader", string(l.LeaderID), "term", n.raft.CurrentTerm())
}

// awaitOwnLeadership returns this member's leadership once it is ready.
func (n *Node) awaitOwnLeadership(ctx context.Context) (*leadership, error) {
	for {
		l, changed := n.leadership.current()
		if l.isReady() {
			return l, nil
		}
		select {
		case <-changed:
		case <-n.stopping:
			return nil, n.stoppedError()
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
		}
	}
}

// RunAsLeader calls fn with its term each time this member has become the
// leader and has applied everything that was committed before. The context of
// fn is canceled when leadership is lost, when the node stops, and with ctx. If fn
// returns an error while the member leads, RunAsLeader returns it; after nil it
// waits for the next leadership. Otherwise it returns ctx's error or
// ErrStopped.
//
// A leader learns of its loss late, above all after its process was paused.
// Until then another may lead, and a command that fn proposes is forwarded to
// that one. A command that depends on the leader's clock must therefore contain
// the term, so that it has no effect in another.
func (n *Node) RunAsLeader(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
	for {
		l, err := n.awaitOwnLeadership(ctx)
		if err != nil && ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			return err
		}
		if err := n.runOnce(ctx, l, fn); err != nil {
			return err
		}
		select {
		case <-l.lost:
		case <-n.stopping:
			return n.stoppedError()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// runOnce runs fn for one leadership. It returns nil if the leadership ended
// first, whatever fn returns.
func (n *Node) runOnce(ctx context.Context, l *leadership, fn func(ctx context.Context, term uint64) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		select {
		case <-l.lost:
			if n.callCtx.Err() != nil { // a stopping member loses leadership as well
				cancel(ErrStopped)
			}
			cancel(errLeadershipLost)
		case <-n.stopping:
			cancel(ErrStopped)
		case <-ctx.Done():
		}
	}()
	err := fn(ctx, l.term)
	ended := ctx.Err() != nil
	cancel(nil)
	<-watched
	if ended {
		return nil
	}
	return err
}

var errLeadershipLost = errors.New("raft: leadership lost")
