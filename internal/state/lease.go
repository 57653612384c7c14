// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

type leaseTable struct{ batch *kv.Batch }

func (t leaseTable) Set(key, value []byte) { t.batch.Set(tableLease, key, value) }
func (t leaseTable) Delete(key []byte)     { t.batch.Delete(tableLease, key) }
func (t leaseTable) Scan(prefix []byte, fn func(key, value []byte) error) error {
	return t.batch.Scan(tableLease, prefix, fn)
}

func (t leaseTable) First(from, to []byte) ([]byte, error) {
	return t.batch.First(tableLease, from, to)
}

// LeaseOwner returns the owner of a lease that is granted to a user in a cluster of that format.
func LeaseOwner(user string, format uint32) string {
	if format < AccessFormat {
		return ""
	}
	return user
}

func (a *applier) grant(r *pb.LeaseGrantRequest) (Reply, error) {
	owner := LeaseOwner(a.caller.Name, a.format)
	if err := a.machine.leases.Grant(leaseTable{a.batch}, r.ID, r.TTL, a.index, owner); err != nil {
		return Reply{}, err
	}
	payload := appendInt(nil, grantID, r.ID)
	payload = appendInt(payload, grantTTL, r.TTL)
	return Reply{Revision: a.revision(), Payload: payload}, nil
}

func (a *applier) revokeRequest(r *pb.LeaseRevokeRequest) (Reply, error) {
	if err := a.authorizer().writeLease(r.ID); err != nil {
		return Reply{}, err
	}
	reply, _, err := a.revoke(r.ID)
	return reply, err
}

// revoke removes a lease and deletes its keys, in key order and in one
// revision. It holds them in memory only for [Machine.ObserveRevocation].
func (a *applier) revoke(id int64) (_ Reply, keys int64, err error) {
	if _, known := a.machine.leases.Lookup(id); !known {
		return Reply{}, 0, lease.ErrNotFound
	}
	var kept [][]byte
	observed := a.machine.revocations.observed(id)
	t := a.batch.Begin()
	defer t.End()
	t.DeleteEach(func(remove func([]byte) bool) {
		err = lease.ScanKeys(leaseTable{a.batch}, id, func(_ int64, key []byte) error {
			if observed {
				kept = append(kept, slices.Clone(key))
			}
			remove(key) // DeleteEach takes all keys
			a.detach(key, id)
			keys++
			return nil
		})
	})
	if err != nil {
		return Reply{}, 0, err
	}
	a.machine.leases.Remove(leaseTable{a.batch}, id)
	a.machine.revocations.notify(id, kept)
	return Reply{Revision: t.Revision()}, keys, nil
}

// leaderNumbers decodes what a leader has measured by its clock, in groups of
// numbers. It returns none in an entry of another term, because they are then
// outdated, nor while the cluster follows another one, which counts the time.
func (a *applier) leaderNumbers(body []byte, group int) ([]uint64, error) {
	term, n := binary.Uvarint(body)
	if n <= 0 {
		return nil, fmt.Errorf("%w: no term", ErrCommand)
	}
	numbers, err := readUvarints(body[n:], group)
	if term != a.term || a.source != 0 {
		return nil, err
	}
	return numbers, err
}

// fencedExpiryFormat is the format from which no lease expires under the alarm
// CORRUPT, as in etcd. Before FenceFormat, a take-over relies on that alarm to stop all changes.
const fencedExpiryFormat = 6

func (a *applier) expire(body []byte) (Reply, error) {
	if a.alarms.corrupt && a.format >= fencedExpiryFormat {
		return Reply{}, ErrCorrupt
	}
	numbers, err := a.leaderNumbers(body, 2)
	if err != nil {
		return Reply{}, err
	}
	for n := range slices.Chunk(numbers, 2) {
		r := lease.Ref{ID: int64(n[0]), Granted: n[1]}
		if !a.machine.leases.Contains(r) {
			continue
		}
		if _, _, err := a.revoke(r.ID); err != nil {
			return Reply{}, err
		}
	}
	return Reply{Revision: a.revision()}, nil
}

func (a *applier) checkpoint(body []byte) (Reply, error) {
	numbers, err := a.leaderNumbers(body, 3)
	if err != nil {
		return Reply{}, err
	}
	for n := range slices.Chunk(numbers, 3) {
		r := lease.Ref{ID: int64(n[0]), Granted: n[1]}
		err := a.machine.leases.Checkpoint(leaseTable{a.batch}, r, int64(n[2]))
		if err != nil && !errors.Is(err, lease.ErrNotFound) {
			return Reply{}, err
		}
	}
	return Reply{Revision: a.revision()}, nil
}

// attach moves a key from one lease to another; zero means no lease.
func (a *applier) attach(key []byte, from, to int64) error {
	if from == to {
		return nil
	}
	if from != 0 {
		a.detach(key, from)
	}
	if to == 0 {
		return nil
	}
	a.machine.writers.attached(to, key)
	return a.machine.leases.Attach(leaseTable{a.batch}, to, key)
}

func (a *applier) detach(key []byte, from int64) {
	a.machine.leases.Detach(leaseTable{a.batch}, from, key)
}

// revocationObservers learn which keys a lease had when this member revoked it.
// They are no part of the state.
type revocationObservers struct {
	mu      sync.Mutex
	byLease map[int64][]*[][]byte // under mu, as are the keys
}

// ObserveRevocation returns a function that must be called once. It returns the keys
// that this member has deleted with the lease meanwhile. They must not be changed.
func (m *Machine) ObserveRevocation(lease int64) (stop func() [][]byte) {
	o, keys := &m.revocations, new([][]byte)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byLease == nil {
		o.byLease = make(map[int64][]*[][]byte)
	}
	o.byLease[lease] = append(o.byLease[lease], keys)
	return func() [][]byte {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.byLease[lease] = slices.DeleteFunc(o.byLease[lease], func(k *[][]byte) bool { return k == keys })
		if len(o.byLease[lease]) == 0 {
			delete(o.byLease, lease)
		}
		return *keys
	}
}

func (o *revocationObservers) observed(lease int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.byLease[lease]) > 0
}

func (o *revocationObservers) notify(lease int64, deleted [][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, keys := range o.byLease[lease] {
		*keys = append(*keys, deleted...)
	}
}
