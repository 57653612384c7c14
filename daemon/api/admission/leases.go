// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// Every member holds all leases, and admits grants by its own memory. Its room for leases is
// shared between their owners like a pool: a grant must leave free a sixteenth of the room, and
// an eighth of what its owner has. So one owner gets five sixths, and the next one most of the rest.
//
// That alone would let a few leaking owners use up the room, or one that is granted its leases by a
// member with more memory. So an owner below a 512th of the room is admitted whatever the others
// have. The free sixteenth covers 32 such owners. Because there may be any number of them, nobody
// is admitted once there are twice as many leases as the room.
//
// The leases without an owner count as those of one owner with the empty name.

// leaseBytes is the memory of a lease in the table and in the leader's keeper.
const leaseBytes = 256

// ErrTooManyLeases refuses a grant for which no user is to blame.
var ErrTooManyLeases = status.Error(codes.ResourceExhausted,
	"cleat: this member has no memory for more leases: revoke some, share one between keys, or raise memory-bytes")

// LeaseCounter is the part of *lease.Table that admission needs.
type LeaseCounter interface {
	Count(owner string) (owned, all int)
}

// pendingGrants counts the grants in flight at this member.
type pendingGrants struct {
	mu      sync.Mutex
	byOwner map[string]int // under mu
	all     int            // under mu
}

func (p *pendingGrants) addLocked(owner string, n int) {
	p.all += n
	p.byOwner[owner] += n
	if p.byOwner[owner] == 0 {
		delete(p.byOwner, owner)
	}
}

// AdmitLease refuses a grant beyond its owner's limit. Otherwise the grant counts as a lease until
// the caller calls done, after the proposal.
func (a *Controller) AdmitLease(owner string, leases LeaseCounter) (done func(), _ error) {
	p := &a.grants
	p.mu.Lock()
	defer p.mu.Unlock()
	owned, all := leases.Count(owner) // under the lock, so that a grant is in the table or pending
	owned, all = owned+p.byOwner[owner], all+p.all
	if limit := a.LeaseLimit(all - owned); owned >= limit {
		return nil, a.shed.refuse(shedLeases, a.leaseRefusal(owner, limit))
	}
	p.addLocked(owner, 1)
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.addLocked(owner, -1)
	}, nil
}

// LeaseLimit returns how many leases an owner may have while all others together have that many.
func (a *Controller) LeaseLimit(others int) int {
	room := a.leaseRoom()
	share := (room - room/16 - others) * 8 / 9
	return max(share, min(leastLeases(room), 2*room-others), 0)
}

func (a *Controller) leaseRoom() int { return int(a.maxLeaseBytes() / leaseBytes) }

// leastLeases returns how many leases every owner gets.
func leastLeases(room int) int { return max(room/512, 1) }

func (a *Controller) leaseRefusal(owner string, limit int) error {
	if owner == "" || limit < leastLeases(a.leaseRoom()) {
		return ErrTooManyLeases
	}
	return status.Errorf(codes.ResourceExhausted, "cleat: user %q has used up its share of %d leases: "+
		"revoke some, share one between keys, or raise memory-bytes; "+
		"an administrator can revoke them all with cleatctl lease revoke --owner %[1]q", owner, limit)
}

// maxLeaseBytes is an eighth of the memory. Other members grant leases however
// full this one is, so they may come on top of that pool.
func (a *Controller) maxLeaseBytes() int64 {
	return a.limits.Load().Pools.Most[budget.Sessions] * 2 / 7
}

// CountLeases records how many leases exist. Other members grant them too, so it is called
// regularly. Calls must not overlap. Leases do not take the last quarter of the pool: the budget
// does not know their owners, so a user that also leaks watchers would get the others' room.
func (a *Controller) CountLeases(existing int) {
	bytes := min(int64(existing)*leaseBytes, a.maxLeaseBytes())
	a.leases.Overdraw(budget.Sessions, budget.Spare, bytes-a.leases.Held()[budget.Sessions])
}
