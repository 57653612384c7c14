// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"sync"
	"time"

	"github.com/cleatd/cleat/lease"
)

// Leases is the part of *lease.Table that [Owners] needs.
type Leases interface {
	Lookup(id int64) (lease.Lease, bool)
}

const (
	ownerShards = 61 // a prime, because clients may choose IDs with a stride
	minOwners   = 16 // a shard with fewer entries is not pruned
)

// Owners remembers who has last granted or renewed each lease at this member. A shard deletes the
// entries of leases that no longer exist whenever its size has doubled.
type Owners struct {
	leases Leases
	shards [ownerShards]ownerShard
}

type ownerShard struct {
	mu      sync.Mutex
	owners  map[int64]owner
	pruneAt int
}

type owner struct {
	client  Client
	granted uint64 // tells this grant from another of the same ID
	at      int64  // Unix time in nanoseconds

	grantedHere, renewedHere bool // this client has granted or renewed the lease at this member
}

// NoteGrant makes a client the owner of a lease, if that exists.
func (o *Owners) NoteGrant(id int64, c Client, now time.Time) { o.note(id, c, now, false) }

// NoteRenewal is like NoteGrant, for a keep-alive.
func (o *Owners) NoteRenewal(id int64, c Client, now time.Time) { o.note(id, c, now, true) }

func (o *Owners) note(id int64, c Client, now time.Time, renewal bool) {
	l, live := o.leases.Lookup(id)
	if !live {
		return
	}
	s := &o.shards[uint64(id)%ownerShards]
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.owners) >= s.pruneAt {
		kept := map[int64]owner{} // a new map, because maps do not shrink
		for id, known := range s.owners {
			if _, live := o.lease(id, known); live {
				kept[id] = known
			}
		}
		s.owners, s.pruneAt = kept, max(minOwners, 2*len(kept))
	}
	was := s.owners[id]
	grantedHere := !renewal || was.grantedHere && was.client == c && was.granted == l.Granted
	s.owners[id] = owner{c, l.Granted, now.UnixNano(), grantedHere, renewal}
}

// Of returns the owner of a lease, and when it was noted.
func (o *Owners) Of(id int64) (c Client, at time.Time, ok bool) {
	s := &o.shards[uint64(id)%ownerShards]
	s.mu.Lock()
	known := s.owners[id]
	s.mu.Unlock()
	_, ok = o.lease(id, known)
	return known.client, time.Unix(0, known.at), ok
}

// count omits renewals that are older than their TTL: another member renews these leases.
func (o *Owners) count(now time.Time) (granted, renewed map[Client]int64) {
	granted, renewed = map[Client]int64{}, map[Client]int64{}
	for i := range o.shards {
		s := &o.shards[i]
		s.mu.Lock()
		for id, known := range s.owners {
			l, live := o.lease(id, known)
			if live && known.grantedHere {
				granted[known.client]++
			}
			if live && known.renewedHere && (now.UnixNano()-known.at)/int64(time.Second) < l.TTL {
				renewed[known.client]++
			}
		}
		s.mu.Unlock()
	}
	return granted, renewed
}

func (o *Owners) lease(id int64, known owner) (lease.Lease, bool) {
	l, live := o.leases.Lookup(id)
	return l, live && l.Granted == known.granted
}
