// SPDX-License-Identifier: Apache-2.0

package witness

import (
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// leaseTTL, in seconds, outlasts a break on a starved machine.
const leaseTTL = 600

// Holder is the only client of a lock below a prefix, and holds it between its turns. It
// remembers its fencing token outside the cluster, as the resource that a lock guards does.
// One goroutine uses it.
type Holder struct {
	client *clientv3.Client
	prefix string

	session *concurrency.Session
	lock    *concurrency.Mutex
	token   int64
	writes  int
}

// NewHolder returns a holder that has no lock until its first turn. Its renewals stop when the
// client is closed.
func NewHolder(client *clientv3.Client, prefix string) *Holder {
	return &Holder{client: client, prefix: prefix}
}

// Turn releases the lock, takes it with a new lease, and writes. It fails with [ErrRepeated]
// unless the new token is above all earlier ones.
func (h *Holder) Turn(ctx context.Context) error {
	if h.session != nil {
		h.session.Orphan()
	}
	// A break may have brought back the key of any earlier turn.
	if _, err := h.client.Delete(ctx, h.prefix+"lock/", clientv3.WithPrefix()); err != nil {
		return fmt.Errorf("release the lock: %w", err)
	}
	token, err := h.acquire(ctx)
	if err != nil {
		return fmt.Errorf("take the lock: %w", err)
	}
	if token <= h.token {
		return fmt.Errorf("%w: the fencing token is %d, after %d", ErrRepeated, token, h.token)
	}
	h.token = token
	return h.Write(ctx)
}

func (h *Holder) acquire(ctx context.Context) (token int64, _ error) {
	lease, err := h.client.Grant(ctx, leaseTTL)
	if err != nil {
		return 0, err
	}
	h.session, err = concurrency.NewSession(h.client, concurrency.WithLease(lease.ID))
	if err != nil {
		return 0, err
	}
	h.lock = concurrency.NewMutex(h.session, h.prefix+"lock")
	if err := h.lock.TryLock(ctx); err != nil {
		return 0, err
	}
	return h.lock.Header().Revision, nil
}

// Write creates a new key under the guard of the lock, or fails with [ErrLockLost]. A watcher
// that misses a write therefore lacks a key for ever.
func (h *Holder) Write(ctx context.Context) error {
	h.writes++
	put := clientv3.OpPut(fmt.Sprint(h.prefix, "write/", h.writes), strconv.FormatInt(h.token, 10))
	response, err := h.client.Txn(ctx).If(h.lock.IsOwner()).Then(put).Commit()
	if err != nil {
		return fmt.Errorf("write under the lock: %w", err)
	}
	if !response.Succeeded {
		return fmt.Errorf("%w: its token is %d", ErrLockLost, h.token)
	}
	return nil
}

// Lease returns the lease of the last turn.
func (h *Holder) Lease() clientv3.LeaseID { return h.session.Lease() }
