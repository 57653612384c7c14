// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	"github.com/cleatd/cleat/internal/auth"
)

// leaseWriters remembers which users may write all keys of a lease, so that Apply
// checks a lease once and then each key that is attached. It holds for one set of
// rules; installing a checkpoint loads new ones. Forgetting is always safe. A nil
// leaseWriters remembers nothing.
type leaseWriters struct {
	rules *auth.Rules
	users map[int64][]string
}

const (
	maxCheckedLeases = 16 << 10
	maxLeaseWriters  = 16 // of one lease
)

func (w *leaseWriters) contains(rules *auth.Rules, id int64, c auth.Caller) bool {
	return w != nil && w.rules == rules && c.Revision == rules.Revision && slices.Contains(w.users[id], c.Name)
}

func (w *leaseWriters) add(rules *auth.Rules, id int64, user string) {
	if w == nil {
		return
	}
	if w.rules != rules || len(w.users) >= maxCheckedLeases {
		w.rules, w.users = rules, make(map[int64][]string)
	}
	if users := w.users[id]; len(users) < maxLeaseWriters && !slices.Contains(users, user) {
		w.users[id] = append(users, user)
	}
}

// attached forgets the users who may not write a new key of a lease. The role root does not count:
// a caller that has its rights is never remembered, so the entry is that of one behind a wildcard.
func (w *leaseWriters) attached(id int64, key []byte) {
	if users := w.users[id]; len(users) > 0 {
		w.users[id] = slices.DeleteFunc(users, func(user string) bool {
			caller := auth.Caller{Name: user, Revision: w.rules.Revision, Wildcard: true}
			return w.rules.CheckWrite(caller, key, nil) != nil
		})
	}
}
