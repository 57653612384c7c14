// SPDX-License-Identifier: Apache-2.0

package lease

// set is the memory of a [Table]: the leases, and how many each owner has. It stores an
// owner's name once, so a lease takes the same memory whatever the name's length.
type set struct {
	byID   map[int64]record
	owners map[string]*owner // those that have a lease
}

// record is a [Lease] without its ID.
type record struct {
	ttl, remaining int64
	granted        uint64
	owner          *owner
}

type owner struct {
	name   string
	leases int
}

func newSet() set { return set{make(map[int64]record), make(map[string]*owner)} }

// put adds a lease, or replaces the one with its ID.
func (s set) put(l Lease) {
	o := s.owners[l.Owner]
	if o == nil {
		o = &owner{name: l.Owner}
		s.owners[l.Owner] = o
	}
	o.leases++
	s.remove(l.ID)
	s.byID[l.ID] = record{l.TTL, l.Remaining, l.Granted, o}
}

// remove returns the lease that it has removed, if there was one.
func (s set) remove(id int64) Lease {
	r, known := s.byID[id]
	if !known {
		return Lease{}
	}
	delete(s.byID, id)
	r.owner.leases--
	if r.owner.leases == 0 {
		delete(s.owners, r.owner.name)
	}
	return r.lease(id)
}

func (s set) lookup(id int64) (Lease, bool) {
	r, known := s.byID[id]
	if !known {
		return Lease{}, false
	}
	return r.lease(id), true
}

// all returns the leases in no particular order.
func (s set) all() []Lease {
	all := make([]Lease, 0, len(s.byID))
	for id, r := range s.byID {
		all = append(all, r.lease(id))
	}
	return all
}

// owned returns the IDs of an owner's leases in no particular order.
func (s set) owned(name string) []int64 {
	o := s.owners[name]
	if o == nil {
		return nil
	}
	ids := make([]int64, 0, o.leases)
	for id, r := range s.byID {
		if r.owner == o {
			ids = append(ids, id)
		}
	}
	return ids
}

func (r record) lease(id int64) Lease {
	return Lease{ID: id, TTL: r.ttl, Remaining: r.remaining, Granted: r.granted, Owner: r.owner.name}
}
