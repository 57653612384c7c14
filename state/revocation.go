// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"
	"sync"
)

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

func (o *revocationObservers) notify(lease int64, deleted [][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, keys := range o.byLease[lease] {
		*keys = append(*keys, deleted...)
	}
}
