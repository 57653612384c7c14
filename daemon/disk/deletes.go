// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
)

// How deletes stay within the disks.
//
// A delete writes every key again, and so does the history compaction that follows. Only
// then does Pebble free space. A committed delete that does not fit would stop every
// member at every start, so the member that takes a delete decides before the proposal.
//
// Members do not coordinate. Each has an equal share of the room that a majority of the
// voters has, and counts its own deletes against it until they are compacted. That covers
// what no disk shows yet: proposals in flight, memtables, and the compaction's writes.

const (
	// minShares leaves room for Pebble compactions in a cluster of fewer voters.
	minShares = 3
	// smallDelete is the cost up to which a delete may use smallDeletesRoom, and is not
	// counted while writes are accepted.
	smallDelete = 64 << 10
	// smallDeletesRoom is added to the share for small deletes, so that they pass after
	// large ones and on any disk.
	smallDeletesRoom = 256 << 10
	// usefulShare holds the least part of cleatctl del --compact.
	usefulShare = 192 << 10
	// deleteSettleTime is how long a delete counts while writes are accepted. From then on
	// the reserve covers it like a put: a cluster with space need not compact.
	deleteSettleTime = 10 * time.Second
)

// deleteRoom is what the disks leave for this member's deletes.
type deleteRoom struct {
	share int64 // bytes
	short bool  // the voters above their reserve are no majority
	store deleteHistory
}

// deleteHistory tells when deletes are compacted.
type deleteHistory interface {
	Revision() int64
	Compacted() int64
	CompactionDone(revision int64) <-chan struct{}
}

type memberHistory struct {
	*kv.Store
	machine *state.Machine
}

func (h memberHistory) CompactionDone(revision int64) <-chan struct{} {
	return h.machine.CompactionDone(revision)
}

// deleteQuota is the [api.DeleteQuota] of a member. The zero value accepts all deletes.
type deleteQuota struct {
	room atomic.Pointer[deleteRoom] // nil: deleting all keys would fit

	mu       sync.Mutex // protects what follows
	counted  int64      // the cost of the deletes in flight and in proposed
	proposed []proposedDelete
}

type proposedDelete struct {
	cost     int64
	revision int64 // a compaction up to it covers the delete
	at       time.Time
}

func (q *deleteQuota) Limit() (cost int64, short bool) {
	r := q.room.Load()
	if r == nil {
		return 0, false
	}
	return max(r.share, smallDelete), r.short
}

// lacksSpace reports whether the share is too small to delete a range in parts.
func (q *deleteQuota) lacksSpace() bool {
	r := q.room.Load()
	return r != nil && r.share < usefulShare
}

// Reserve counts a delete while it is in flight, and longer if it may have deleted keys.
func (q *deleteQuota) Reserve(cost int64) (done func(deleted bool), ok bool) {
	r := q.room.Load()
	if r == nil || cost == 0 || !r.short && cost <= smallDelete {
		return func(bool) {}, true
	}
	limit := r.share
	if cost <= smallDelete {
		limit += smallDeletesRoom
	}
	compacted := r.compacted()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.forgetLocked(compacted, r.short)
	if q.counted+cost > limit {
		return nil, false
	}
	q.counted += cost
	return func(deleted bool) {
		q.mu.Lock()
		defer q.mu.Unlock()
		if !deleted {
			q.counted -= cost
			return
		}
		q.proposed = append(q.proposed, proposedDelete{cost, r.store.Revision(), time.Now()})
	}, true
}

func (q *deleteQuota) forgetLocked(compacted int64, short bool) {
	for len(q.proposed) > 0 {
		p := q.proposed[0]
		if p.revision > compacted && (short || time.Since(p.at) < deleteSettleTime) {
			return
		}
		q.counted -= p.cost
		q.proposed = q.proposed[1:]
	}
}

// compacted returns the compact revision once its compaction has written everything, or zero.
func (r *deleteRoom) compacted() int64 {
	revision := r.store.Compacted()
	select {
	case <-r.store.CompactionDone(revision):
		return revision
	default:
		return 0
	}
}

func (g *Guard) refreshDeleteQuota() {
	own, err := g.reserve.measure()
	if err != nil {
		return // WatchDisks reports it
	}
	room, voters := g.disks.quorumRoom(g.Self, own, g.Node.Members())
	margin := own.forStore().Margin
	if size, _ := g.Store.Size(); size < room/state.WorstDeleteFactor {
		g.deletes.room.Store(nil)
		return
	}
	short := len(g.disks.blocking()) > 0 || voters == 1 && !g.HasSpace()
	share := room / int64(max(voters, minShares))
	if short {
		share = min(share, margin) // a Pebble compaction may take all other space during the flush
	}
	g.deletes.room.Store(&deleteRoom{share: share, short: short, store: memberHistory{g.Store, g.Machine}})
}

// quorumRoom returns the space for deletes that a majority of the voters has, among those
// that can commit now. If these are too few, it is the least among all that respond.
func (c *clusterDisks) quorumRoom(self uint64, own diskUsage, members []raft.Member) (room int64, voters int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var able []int64
	least := own.forDeletes()
	for _, m := range members {
		if m.Learner {
			continue
		}
		voters++
		r, usage := c.reports[m.ID], own
		if m.ID != self {
			if r.status == nil || r.free == 0 && !r.short { // a member that cannot measure reports zeros
				continue
			}
			usage = diskUsage{free: r.free, ballast: min(r.free/2, maxBallast), reserve: r.reserve}
		}
		least = min(least, usage.forDeletes())
		if c.canCommitLocked(m.ID) {
			able = append(able, usage.forDeletes())
		}
	}
	if len(able) <= voters/2 {
		return least, voters
	}
	slices.Sort(able)
	return able[len(able)-1-voters/2], voters
}

// AdmitExpiry returns the expired leases whose keys the disks have space to delete, and an
// error if there are others, which the keeper retries. The caller calls done after the proposal.
func (g *Guard) AdmitExpiry(refs []lease.Ref) (admitted []lease.Ref, done func(), postponed error) {
	if limit, _ := g.deletes.Limit(); limit == 0 {
		return refs, func() {}, nil
	}
	var reserved []func(bool)
	for _, r := range refs {
		cost, err := g.Machine.RevokeCost(r.ID)
		if err != nil {
			postponed = fmt.Errorf("read the keys of lease %016x: %w", r.ID, err)
			continue
		}
		done, ok := g.deletes.Reserve(cost)
		if !ok {
			postponed = fmt.Errorf("the disks have no space to delete the keys of lease %016x: "+
				"compact, delete its keys with cleatctl del --compact, or free disk space", r.ID)
			continue
		}
		admitted, reserved = append(admitted, r), append(reserved, done)
	}
	return admitted, func() {
		for _, done := range reserved {
			done(true)
		}
	}, postponed
}
