// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Snapshot sums up a state that a member has saved.
type Snapshot struct {
	Revision     int64
	Keys         [sha256.Size]byte // see HashKeys
	Leases       []int64           // sorted
	AuthRevision uint64
}

// HashKeys returns the hash of keys in their order.
func HashKeys(kvs []*mvccpb.KeyValue) [sha256.Size]byte {
	h := sha256.New()
	for _, kv := range kvs {
		fmt.Fprintln(h, len(kv.Key), len(kv.Value), kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
		h.Write(kv.Key)
		h.Write(kv.Value)
	}
	return [sha256.Size]byte(h.Sum(nil))
}

// Locate returns the first and the last point at which the cluster had the state of a
// snapshot, or why there is none. The model must have caught up with its member.
func (w *Workload) Locate(s Snapshot) (first, last int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.Revision > w.revision() {
		return 0, 0, fmt.Errorf("it has revision %d, and the cluster only %d", s.Revision, w.revision())
	}
	if s.Keys != HashKeys(w.list(allKeys, s.Revision)) {
		return 0, 0, fmt.Errorf("its keys differ from those of revision %d", s.Revision)
	}
	ids := slices.Sorted(maps.Keys(w.grants))
	first = -1
	for at := w.pointOf(s.Revision); at < w.pointOf(s.Revision+1); at++ {
		leases := slices.DeleteFunc(slices.Clone(ids), func(id int64) bool { return w.grantAt(id, at) == nil })
		if w.points[at].rules.revision != s.AuthRevision || !slices.Equal(leases, s.Leases) {
			continue
		}
		last = at
		if first < 0 {
			first = at
		}
	}
	if first < 0 {
		return 0, 0, fmt.Errorf("revision %d never had the auth revision %d with the leases %x", s.Revision, s.AuthRevision, s.Leases)
	}
	return first, last, nil
}

// Revision returns the newest one of the model.
func (w *Workload) Revision() (revision int64) {
	w.locked(func() { revision = w.revision() })
	return revision
}

// MadeAt returns a time before which no member had a revision of the model.
func (w *Workload) MadeAt(revision int64) (at time.Duration) {
	w.locked(func() { at = w.madeAt[revision] })
	return at
}
