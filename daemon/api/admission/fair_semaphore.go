// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
)

// A [Semaphore] shares a resource between users when they want more of it than there is.
//
// The waiters of a [Semaphore] are served round-robin by user, within a user
// round-robin by connection, and within a connection in the order of arrival:
//
//	alice ─┬─ connection 1: a b c
//	       └─ connection 2: d          served as a x d y b c
//	bob ───── connection 3: x y
//
// Turns are measured in weight. In each round the waiting users divide an eighth of the
// semaphore between them, and a user's connections divide its part. A turn lasts until it has
// got its part or has no waiter left: one heavy request, or several light ones. If one request
// of each would weigh more than that, they divide this sum instead. Otherwise the parts
// would shrink as more heavy clients wait, while each of those still passes a whole request.
//
// The invariant: between two turns of a user, each other user has at most one, however many
// connections and requests it has.
//
// Neighbours: admission and api decide what a semaphore counts, and who bypasses it.

// A round, in which each user has one turn, grants at least the semaphore's size divided by
// roundFraction.
const roundFraction = 8

// ErrQueueFull means that a client already has its full share of a semaphore's waiters.
var ErrQueueFull = errors.New("fair: too many requests are waiting")

// FairClient identifies the user and the connection of a waiter.
type FairClient struct {
	User string
	Conn any // any comparable value that identifies the connection
}

// Semaphore is a weighted semaphore with a fair queue. A request that is heavier than
// the whole semaphore runs alone. Its methods may be called concurrently.
type Semaphore struct {
	maxWaiting int
	waiting    atomic.Int64 // written under mu

	mu    sync.Mutex // guards the fields below, and the queues
	size  int64
	held  int64
	turns []*userQueue // the first is served next
	round round        // the round over the users' queues
	users map[string]*userQueue
	conns map[FairClient]*connQueue
}

// A queue exists only while it has waiters.
type userQueue struct {
	turn    turn
	waiting int
	turns   []*connQueue // the first is served next
	round   round        // the round over the queues of the user's connections
}

type connQueue struct {
	turn    turn
	client  FairClient
	user    *userQueue
	waiters []*waiter
}

// turn is a queue's part in a round.
type turn struct {
	got     int64 // the weight granted to the queue in its current turn
	request int64 // the weight of the queue's last served request, or else of its first request
}

// round is the sum of turn.request over the queues that take turns.
type round int64

// weigh sets the weight of a queue's request; zero removes the queue.
func (r *round) weigh(t *turn, weight int64) {
	*r += round(weight - t.request)
	t.request = weight
}

// serve adds a request to the turn of one of n queues, which divide at least the weight least.
// It reports whether the turn is over.
func (r *round) serve(t *turn, weight, least int64, n int) (over bool) {
	r.weigh(t, weight)
	t.got += weight
	if t.got < max(least, int64(*r))/int64(n) {
		return false
	}
	t.got = 0
	return true
}

type waiter struct {
	weight  int64
	conn    *connQueue    // nil once the waiter has left the queue
	granted chan struct{} // closed when the waiter holds its weight
}

// NewSemaphore returns a semaphore with at most maxWaiting waiters. A client may queue
// only while more places are free than its user and its connection occupy together. So
// one user gets at most half of the places and one connection a third, and some remain
// for the next.
func NewSemaphore(size int64, maxWaiting int) *Semaphore {
	return &Semaphore{
		size: size, maxWaiting: maxWaiting,
		users: make(map[string]*userQueue), conns: make(map[FairClient]*connQueue),
	}
}

// TryAcquire acquires weight if it is free and nobody waits.
func (s *Semaphore) TryAcquire(weight int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.turns) > 0 || !s.fitsLocked(weight) {
		return false
	}
	s.held += weight
	return true
}

// Acquire waits for the client's turn and for weight. It fails with ErrQueueFull or
// with the cause of ctx, and then holds nothing.
func (s *Semaphore) Acquire(ctx context.Context, from FairClient, weight int64) error {
	if s.TryAcquire(weight) {
		return nil
	}
	w, err := s.enqueue(from, weight)
	if err != nil {
		return err
	}
	select {
	case <-w.granted:
		return nil
	case <-ctx.Done():
		s.cancel(w)
		return context.Cause(ctx)
	}
}

// Release returns weight that was acquired.
func (s *Semaphore) Release(weight int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held -= weight
	s.grantLocked()
}

// Resize changes the size. Holders keep their weight.
func (s *Semaphore) Resize(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size = size
	s.grantLocked()
}

// Waiting returns the number of waiters. It takes no lock.
func (s *Semaphore) Waiting() int { return int(s.waiting.Load()) }

// Free returns the weight that nobody holds. It is negative while the holders exceed the size.
func (s *Semaphore) Free() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.size - s.held
}

func (s *Semaphore) fitsLocked(weight int64) bool { return s.held == 0 || s.held+weight <= s.size }

func (s *Semaphore) enqueue(from FairClient, weight int64) (*waiter, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	user, conn := s.users[from.User], s.conns[from]
	if user == nil {
		user = new(userQueue)
	}
	if conn == nil {
		conn = &connQueue{client: from, user: user}
	}
	if s.maxWaiting-s.Waiting() <= user.waiting+len(conn.waiters) {
		return nil, ErrQueueFull
	}
	if user.waiting == 0 {
		s.users[from.User], s.turns = user, append(s.turns, user)
		s.round.weigh(&user.turn, weight)
	}
	if len(conn.waiters) == 0 {
		s.conns[from], user.turns = conn, append(user.turns, conn)
		user.round.weigh(&conn.turn, weight)
	}
	w := &waiter{weight: weight, conn: conn, granted: make(chan struct{})}
	conn.waiters = append(conn.waiters, w)
	user.waiting++
	s.waiting.Add(1)
	s.grantLocked() // the weight may have been released since TryAcquire
	return w, nil
}

func (s *Semaphore) cancel(w *waiter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.conn == nil { // it was granted at the same moment
		s.held -= w.weight
	} else {
		s.dequeueLocked(w)
	}
	s.grantLocked()
}

// grantLocked serves waiters until the next one does not fit. Lighter waiters do not
// pass that one, because they could starve it.
func (s *Semaphore) grantLocked() {
	for len(s.turns) > 0 {
		user := s.turns[0]
		conn := user.turns[0]
		w := conn.waiters[0]
		if !s.fitsLocked(w.weight) {
			return
		}
		s.held += w.weight
		close(w.granted)
		s.dequeueLocked(w)
		least := s.size / roundFraction
		if len(conn.waiters) > 0 && user.round.serve(&conn.turn, w.weight, least/int64(len(s.turns)), len(user.turns)) {
			user.turns = append(user.turns[1:], conn)
		}
		if user.waiting > 0 && s.round.serve(&user.turn, w.weight, least, len(s.turns)) {
			s.turns = append(s.turns[1:], user)
		}
	}
}

func (s *Semaphore) dequeueLocked(w *waiter) {
	conn, user := w.conn, w.conn.user
	w.conn = nil
	s.waiting.Add(-1)
	conn.waiters = without(conn.waiters, w)
	if len(conn.waiters) == 0 {
		delete(s.conns, conn.client)
		user.turns = without(user.turns, conn)
		user.round.weigh(&conn.turn, 0)
	}
	user.waiting--
	if user.waiting == 0 {
		delete(s.users, conn.client.User)
		s.turns = without(s.turns, user)
		s.round.weigh(&user.turn, 0)
	}
}

// without removes an element of a queue. Removing the first takes constant time.
func without[T any](queue []*T, element *T) []*T {
	i := slices.Index(queue, element)
	if i == 0 {
		queue[0] = nil
		return queue[1:]
	}
	return slices.Delete(queue, i, i+1)
}
