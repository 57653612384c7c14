// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"sync"
	"sync/atomic"
)

// Rank is how much room a reservation leaves for others. It is a multiple of 1/64 of the
// pool, 1/32 of what the user holds, and 1/16 of what the connection holds.
type Rank int64

// The comments say how much of a pool one connection and one user can fill.
const (
	Urgent Rank = 1  // 90 %, 95 %: lease renewals and health checks
	Small  Rank = 2  // 82 %, 91 %
	Medium Rank = 3  // 74 %, 87 %
	Large  Rank = 4  // 68 %, 83 %
	Spare  Rank = 16 // 30 %, 50 %: work that runs for minutes, or has a cheap alternative
)

// RankOf returns the rank of a message of that size.
func RankOf(size int64) Rank {
	switch {
	case size <= 16<<10:
		return Small
	case size <= 256<<10:
		return Medium
	}
	return Large
}

// Most returns the largest reservation that an empty pool with that limit admits.
func (r Rank) Most(limit int64) int64 { return limit / (64 + 6*int64(r)) * (64 - int64(r)) }

// User is who a connection belongs to. Whatever others hold, an administrator finds a
// quarter of each pool free.
type User struct {
	Name          string
	Administrator bool
}

// Budget is the memory of one process. Its methods and those of its accounts may be called
// concurrently.
type Budget struct {
	mu      sync.Mutex // guards the fields below, and all accounts and claims
	limits  Limits
	used    Bytes
	kept    Bytes                // what the other pools cannot grow into
	excess  Bytes                // the part of used that Overdraw found no room for
	byUser  map[User]*Bytes      // of those who hold anything
	clients map[*Account]*client // see OnStall
	queues  [len(Bytes{})]queue
}

// New returns a budget with those limits.
func New(limits Limits) *Budget {
	return &Budget{limits: limits, kept: limits.Least, byUser: make(map[User]*Bytes), clients: make(map[*Account]*client)}
}

// Resize changes the limits. Accounts keep what they hold.
func (b *Budget) Resize(limits Limits) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.limits, b.kept = limits, limits.Least
	for p := range b.kept {
		b.keepLocked(Pool(p))
	}
	for p := range b.queues {
		b.dispatchLocked(Pool(p))
	}
}

// Used returns what all accounts hold.
func (b *Budget) Used() Bytes {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Account is the memory of a connection, or a part of that, such as a stream's.
type Account struct {
	budget *Budget
	user   User
	conn   *Account // itself, unless it is a part
	held   Bytes    // a connection's includes its parts
	excess Bytes    // a connection's part of the budget's
	closed bool

	progressed [len(Bytes{})]atomic.Bool // since the last call of CloseStalled
}

// Connect returns the empty account of a connection.
func (b *Budget) Connect(user User) *Account {
	a := &Account{budget: b, user: user}
	a.conn = a
	return a
}

// Part returns an empty account that counts for the same connection, and can be closed alone.
func (a *Account) Part() *Account { return &Account{budget: a.budget, user: a.user, conn: a.conn} }

// Take reserves n bytes if they fit now.
func (a *Account) Take(p Pool, r Rank, n int64) bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if !a.fitsLocked(p, r, n) || a.budget.queues[p].blocks(a, r) {
		return false
	}
	a.addLocked(p, n)
	return true
}

// Extend adds n bytes to the oversize reservation, if that much is idle. Only its holder may
// call it.
func (a *Account) Extend(n int64) bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.used[Oversize]+n > b.sizeLocked(Oversize) {
		return false
	}
	a.addLocked(Oversize, n)
	a.Progress(Oversize) // the client has nothing to read yet
	return true
}

// Force counts n bytes that are in use already, even beyond the limit.
func (a *Account) Force(p Pool, n int64) {
	if n == 0 {
		return // most calls have nothing to return, and need not take the lock
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.addLocked(p, n)
	if n < 0 && a.budget.queues[p].mayFitAfter(-n) {
		a.budget.dispatchLocked(p)
	}
}

// Overdraw is Force for bytes that have a bound of their own. Those that do not fit at the rank
// take no room from others, so one client cannot close the pool to all. A negative n returns bytes.
func (a *Account) Overdraw(p Pool, r Rank, n int64) {
	if n <= 0 {
		a.Force(p, n)
		return
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if !a.closed && !a.conn.closed {
		a.addExcessLocked(p, min(n, max(a.shortfallLocked(p, r, n), 0)))
		a.addLocked(p, n)
	}
}

// Give returns n bytes.
func (a *Account) Give(p Pool, n int64) { a.Force(p, -n) }

// Held returns what the account holds.
func (a *Account) Held() Bytes {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.held
}

// Excess returns the part of what the account's connection holds that Overdraw found no room for.
func (a *Account) Excess() Bytes {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.conn.excess
}

// Close returns all that the account holds. Later reservations and returns of it and of its
// parts are not counted. It may be called more than once.
func (a *Account) Close() {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	held := a.held
	for p, n := range held {
		a.addLocked(Pool(p), -n)
	}
	a.closed = true
	delete(a.budget.clients, a)
	for p, n := range held {
		if n > 0 {
			a.budget.dispatchLocked(Pool(p))
		}
	}
}

func (a *Account) fitsLocked(p Pool, r Rank, n int64) bool { return a.shortfallLocked(p, r, n) <= 0 }

// shortfallLocked returns how many more bytes of the pool must be free for a reservation.
func (a *Account) shortfallLocked(p Pool, r Rank, n int64) int64 {
	b := a.budget
	limit, used, byUser := b.sizeLocked(p), b.used[p]-b.excess[p]+n, n
	if p == Oversize {
		return max(b.used[p], used-limit)
	}
	if held := b.byUser[a.user]; held != nil {
		byUser += held[p]
	}
	if a.user.Administrator {
		used = min(used, byUser+limit/4*3)
	}
	free := int64(r) * (limit/64 + byUser/32 + (a.conn.held[p]+n)/16)
	if p == Sessions && r > Small && r < Spare {
		// Sessions cannot wait. So a user who holds little needs hardly more room for a watcher than
		// for a connection, even if another one has filled the pool with connections.
		free -= int64(r-Small) * max(limit/64-byUser, 0)
	}
	return free - (limit - used)
}

func (a *Account) addLocked(p Pool, n int64) {
	if n == 0 || a.closed || a.conn.closed {
		return
	}
	b := a.budget
	byUser := b.byUser[a.user]
	if byUser == nil {
		byUser = new(Bytes)
		b.byUser[a.user] = byUser
	}
	byUser[p] += n
	if *byUser == (Bytes{}) {
		delete(b.byUser, a.user)
	}
	a.held[p] += n
	if a.conn != a {
		a.conn.held[p] += n
	}
	b.used[p] += n
	if n < 0 {
		a.addExcessLocked(p, max(n, -a.conn.excess[p])) // the excess is returned first
	}
	b.keepLocked(p)
}

func (a *Account) addExcessLocked(p Pool, n int64) {
	a.conn.excess[p] += n
	a.budget.excess[p] += n
}
