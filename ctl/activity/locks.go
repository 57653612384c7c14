// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"context"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/usertext"
)

// [ListLocks] lists the locks and elections of a cluster, for cleatctl and its web page.
//
// The Lock and Election services and etcd's package concurrency all queue with keys
// NAME/LEASE. The member finds these among the keys of its leases.
// Names and values have passed through usertext.Printable. Lists are never nil.

// LockListing has locks and elections by name.
type LockListing struct {
	Locks   []Lock    `json:"locks"`
	Count   int64     `json:"count"` // before the limit
	Missing []Missing `json:"missing"`
}

// Lock is a lock or an election.
type Lock struct {
	Name        string      `json:"name"`
	Kind        string      `json:"kind"`            // "election" if the first contender has a value, otherwise "lock"
	Holder      Contender   `json:"holder,omitzero"` // zero if there is a blocker
	Blocker     *Blocker    `json:"blocker,omitempty"`
	Waiters     []Contender `json:"waiters"` // the first ones, in order
	WaiterCount int64       `json:"waiter_count"`
}

// Blocker is an older key under NAME/ for which all contenders wait: a plain key, or that
// of a nested lock.
type Blocker struct {
	Key string `json:"key"`
	Contender
}

// Contender is a client that holds a lock or waits for it.
type Contender struct {
	Client
	Lease     string `json:"lease"`
	Remaining int64  `json:"remaining_seconds"` // of the lease; -1: unknown
	Age       int64  `json:"age_seconds"`       // how long it has held or waited; -1: unknown
	Older     bool   `json:"older"`             // than Age: a compaction has removed the time
	Revision  int64  `json:"create_revision"`
	Value     string `json:"value"`
}

// ListLocks lists the locks that have a key with the prefix. The limit is from 1 to [activity.MaxLimit].
func ListLocks(ctx context.Context, conn grpc.ClientConnInterface, prefix string, limit int) (LockListing, error) {
	response, err := admin.NewActivityClient(conn).Locks(ctx, &admin.LocksRequest{Prefix: []byte(prefix), Limit: int64(limit)})
	if err != nil {
		return LockListing{}, Explain("list the locks", err)
	}
	list := LockListing{Locks: []Lock{}, Count: response.Count, Missing: MissingOf(response.Missing)}
	for _, queue := range response.Locks {
		l := Lock{Name: usertext.Printable(string(queue.Name)), Kind: "lock", Waiters: []Contender{}, WaiterCount: queue.Waiters}
		for i, c := range queue.Contenders {
			if i == 0 {
				l.Holder = contenderOf(c)
			} else {
				l.Waiters = append(l.Waiters, contenderOf(c))
			}
		}
		first := l.Holder
		if len(queue.Blocker) > 0 {
			l.Holder, l.Blocker = Contender{}, &Blocker{usertext.Printable(string(queue.Blocker)), first}
			if len(l.Waiters) > 0 {
				first = l.Waiters[0]
			}
		}
		if first.Value != "" {
			l.Kind = "election"
		}
		list.Locks = append(list.Locks, l)
	}
	return list, nil
}

func contenderOf(from *admin.Contender) Contender {
	lease := LeaseOf(from.Lease)
	c := Contender{Client: lease.Owner, Lease: lease.ID, Remaining: lease.Remaining, Age: -1, Older: from.Older, Revision: from.CreateRevision, Value: usertext.Printable(string(from.Value))}
	if from.Lease.GetId() == 0 {
		c.Lease = ""
	}
	if from.Age != nil {
		c.Age = from.Age.Seconds
	}
	return c
}
