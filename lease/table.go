// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// Table is the replicated set of leases. Grant, Revoke, Remove, Attach, Detach and
// Checkpoint are called by the goroutine that applies commands, and depend only
// on the commands. The other methods may be called concurrently.
type Table struct {
	metrics tableMetrics

	mu      sync.RWMutex // only the goroutine that applies commands takes the write lock
	leases  set
	changes *changeQueue // nil without a keeper
}

// Load returns a table with the records of r. The error names a corrupt record;
// it is [ErrFormat] for one of a newer version. A nil registerer registers no
// metrics.
func Load(r Reader, reg prometheus.Registerer) (*Table, error) {
	t := new(Table)
	t.metrics = newTableMetrics(reg, func() float64 { return float64(t.Len()) })
	if err := t.Reload(r); err != nil {
		return nil, err
	}
	return t, nil
}

// Reload replaces the leases by those in r after the whole state was replaced.
// Only members that do not lead do this, so a running keeper need not know.
func (t *Table) Reload(r Reader) error {
	leases := newSet()
	err := r.Scan([]byte{kindLease}, func(key, value []byte) error {
		l, err := decode(key, value)
		leases.put(l)
		return err
	})
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.leases = leases
	return nil
}

// Grant creates a lease; index is that of the log entry with the grant, and owner may be
// empty. It fails with [ErrNotFound] for the ID zero, which means no lease, with
// [ErrExists], or with [ErrTTLTooLarge].
func (t *Table) Grant(w Writer, id, ttl int64, index uint64, owner string) error {
	if id == 0 {
		return ErrNotFound
	}
	if ttl > MaxTTL {
		return ErrTTLTooLarge
	}
	if _, known := t.Lookup(id); known {
		return ErrExists
	}
	l := Lease{ID: id, TTL: ttl, Remaining: ttl, Granted: index, Owner: owner}
	t.put(w, l).push(change{lease: l})
	t.metrics.granted.Inc()
	t.metrics.ttl.Observe(float64(ttl))
	return nil
}

// Replace creates a lease or changes one, whose keys stay attached. It is for leases of
// another cluster, and not for a running keeper. It fails as Grant does, except for
// [ErrExists].
func (t *Table) Replace(w Writer, l Lease) error {
	if l.ID == 0 {
		return ErrNotFound
	}
	if l.TTL > MaxTTL {
		return ErrTTLTooLarge
	}
	l.Remaining = min(max(l.Remaining, 1), l.TTL)
	t.put(w, l)
	return nil
}

// Revoke removes a lease and its attachments. It returns the attached keys,
// sorted, and the caller deletes them. It fails with [ErrNotFound] or rw's
// error.
func (t *Table) Revoke(rw ReadWriter, id int64) ([][]byte, error) {
	keys, err := t.Keys(rw, id)
	if err != nil {
		return nil, err
	}
	for _, key := range keys {
		rw.Delete(attachmentKey(id, key))
	}
	t.Remove(rw, id)
	return keys, nil
}

// Remove is [Table.Revoke] for a lease that exists, and whose keys the caller has detached
// one by one (see [ScanKeys]).
func (t *Table) Remove(w Writer, id int64) {
	w.Delete(leaseKey(id))

	t.mu.Lock()
	l, changes := t.leases.remove(id), t.changes
	t.mu.Unlock()
	changes.push(change{revoked: true, lease: l})
	t.metrics.revoked.Inc()
}

// Attach attaches a key to a lease. The caller first detaches it from its
// previous lease. It fails with [ErrNotFound].
func (t *Table) Attach(w Writer, id int64, key []byte) error {
	if _, known := t.Lookup(id); !known {
		return ErrNotFound
	}
	w.Set(attachmentKey(id, key), []byte{recordVersion})
	return nil
}

// Detach detaches a key from a lease, if it is attached.
func (t *Table) Detach(w Writer, id int64, key []byte) {
	w.Delete(attachmentKey(id, key))
}

// Checkpoint records the remaining seconds of a lease. The whole TTL, or a
// value outside of its range, means that the lease was renewed. It fails with
// [ErrNotFound], also if the ID was granted again since.
func (t *Table) Checkpoint(w Writer, r Ref, remaining int64) error {
	l, known := t.Lookup(r.ID)
	if !known || l.Ref() != r {
		return ErrNotFound
	}
	if remaining <= 0 || remaining >= l.TTL {
		remaining = l.TTL
	}
	l.Remaining = remaining
	t.put(w, l)
	return nil
}

// put stores a lease. It returns the queue of the keeper that began before, or nil.
func (t *Table) put(w Writer, l Lease) *changeQueue {
	w.Set(leaseKey(l.ID), encode(l))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.leases.put(l)
	return t.changes
}

// Lookup returns a lease and whether there is one.
func (t *Table) Lookup(id int64) (Lease, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.leases.lookup(id)
}

// Contains reports whether the table contains this grant of a lease.
func (t *Table) Contains(r Ref) bool {
	l, known := t.Lookup(r.ID)
	return known && l.Ref() == r
}

// Keys returns the keys attached to a lease, sorted. It fails with
// [ErrNotFound] or r's error.
func (t *Table) Keys(r Reader, id int64) ([][]byte, error) {
	if _, known := t.Lookup(id); !known {
		return nil, ErrNotFound
	}
	var keys [][]byte
	err := r.Scan(prefix(kindAttachment, id), func(key, _ []byte) error {
		keys = append(keys, bytes.Clone(key[prefixLen:]))
		return nil
	})
	return keys, err
}

// ScanKeys calls fn for each key of a lease in order, or of all leases for the ID zero,
// until it returns an error. The key is valid only during the call. The scan also skips
// over the keys that were once attached to the ID, until Pebble has compacted them.
func ScanKeys(r Reader, id int64, fn func(id int64, key []byte) error) error {
	within := []byte{kindAttachment}
	if id != 0 {
		within = prefix(kindAttachment, id)
	}
	return r.Scan(within, func(key, _ []byte) error {
		return fn(int64(binary.BigEndian.Uint64(key[1:])), key[prefixLen:])
	})
}

// FirstKey returns the first key attached to a lease from one key up to, not
// including, another, or nil. A nil to means no upper bound.
func FirstKey(s Seeker, id int64, from, to []byte) ([]byte, error) {
	end := attachmentsEnd(id)
	if to != nil {
		end = attachmentKey(id, to)
	}
	key, err := s.First(attachmentKey(id, from), end)
	if key == nil {
		return nil, err
	}
	return key[prefixLen:], err
}

// All returns the leases by ID.
func (t *Table) All() []Lease {
	t.mu.RLock()
	all := t.leases.all()
	t.mu.RUnlock()
	slices.SortFunc(all, func(a, b Lease) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// Owned returns the IDs of an owner's leases, in order.
func (t *Table) Owned(owner string) []int64 {
	t.mu.RLock()
	ids := t.leases.owned(owner)
	t.mu.RUnlock()
	slices.Sort(ids)
	return ids
}

// Len returns the number of leases.
func (t *Table) Len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return len(t.leases.byID)
}

// Count returns the number of an owner's leases, and that of all leases.
func (t *Table) Count(owner string) (owned, all int) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if o := t.leases.owners[owner]; o != nil {
		owned = o.leases
	}
	return owned, len(t.leases.byID)
}

// Counts returns the number of leases of each owner. The empty name has those without one.
func (t *Table) Counts() map[string]int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	counts := make(map[string]int, len(t.leases.owners))
	for name, o := range t.leases.owners {
		counts[name] = o.leases
	}
	return counts
}

// changeQueue passes the table's changes to the keeper, in order. The table
// does not call the keeper; it only wakes it. The keeper takes the changes when
// it wakes and before it serves a request, so it knows every lease whose grant
// was acknowledged.
type changeQueue struct {
	wake chan struct{} // holds a token while there may be changes

	mu      sync.Mutex
	changes []change
}

// change is a grant or a revocation. The keeper proposes the checkpoints itself, so they are not
// reported to it.
type change struct {
	revoked bool
	lease   Lease
}

// subscribe returns the leases and a queue of all later changes. It replaces
// the queue of an earlier keeper; unsubscribe ends it.
func (t *Table) subscribe() ([]Lease, *changeQueue) {
	f := &changeQueue{wake: make(chan struct{}, 1)}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.changes = f
	return t.leases.all(), f
}

func (t *Table) unsubscribe() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.changes = nil
}

// push does nothing on a nil queue, because without a keeper nobody drains it.
func (q *changeQueue) push(c change) {
	if q == nil {
		return
	}
	q.mu.Lock()
	q.changes = append(q.changes, c)
	q.mu.Unlock()
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

func (q *changeQueue) drain() []change {
	q.mu.Lock()
	defer q.mu.Unlock()
	changes := q.changes
	q.changes = nil
	return changes
}
