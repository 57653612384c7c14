// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// leaseTTL is longer than any test: no lease expires.
const leaseTTL = 3600

// keysPerPrefix is the number of keys that a writer has under each prefix.
const keysPerPrefix = 6

// writer sends one operation after another, to keys that no other writer
// changes. It lives through all restarts of the member. One goroutine uses it
// at a time.
type writer struct {
	id       int
	rng      *rand.Rand
	largest  int  // bytes of a value
	compacts bool // also sends compactions

	model   model          // what its operations have left
	leases  map[int64]bool // its live leases
	granted int64
	unknown *operation // pending at the kill: its outcome is unknown
}

func newWriter(id int, rng *rand.Rand, largest int, compacts bool) *writer {
	return &writer{id: id, rng: rng, largest: largest, compacts: compacts, model: model{}, leases: map[int64]bool{}}
}

// run sends operations until the kill. An invalid answer is an error even after
// it. run calls started after each acknowledgement.
func (w *writer) run(ctx context.Context, c *clientv3.Client, h *history, killed *atomic.Bool, started func()) error {
	for {
		err := w.sendNext(ctx, c, h)
		var wrong *invalidResponse
		if killed.Load() && !errors.As(err, &wrong) && err != nil {
			return nil
		}
		if err != nil {
			return err
		}
		started()
	}
}

// invalidAnswer is an acknowledgement that contradicts what the writer knows.
type invalidResponse struct{ error }

// sendNext sends one operation. Without a response its outcome is unknown.
func (w *writer) sendNext(ctx context.Context, c *clientv3.Client, h *history) error {
	d := w.next(h)
	floor := h.newestRevision()
	rev, err := d.send(ctx, c, w.model)
	if err != nil {
		w.unknown = d
		return fmt.Errorf("%s: %w", d, err)
	}
	if err := h.acknowledge(d, rev, floor); err != nil {
		return &invalidResponse{err}
	}
	w.apply(d, rev)
	return nil
}

// apply applies an operation to the writer's model.
func (w *writer) apply(op *operation, rev int64) {
	switch op.kind {
	case grant:
		w.leases[op.lease] = true
	case revoke:
		delete(w.leases, op.lease)
	}
	w.model.apply(op, rev)
}

// next chooses an operation that must succeed.
func (w *writer) next(h *history) *operation {
	op := &operation{writer: w.id, kind: put, keys: []string{w.key("k")}}
	switch n := w.rng.IntN(100); {
	case n < 30:
		op.kind, op.keys = putTwo, []string{w.key("p"), w.key("q")}
	case n < 40 && len(w.model) > 0:
		return w.removal(op)
	case n < 44 && len(w.leases) < 3:
		w.granted++
		op.kind, op.keys, op.lease = grant, nil, int64(w.id+1)<<32|w.granted
		return op
	case n < 46 && len(w.leases) > 0:
		op.kind, op.lease = revoke, w.lease()
		op.keys = w.model.attachedTo(op.lease)
		return op
	case n < 48 && w.compacts:
		if at, may := h.compactable(w.rng); may {
			op.kind, op.keys, op.revision = compact, nil, at
			return op
		}
	}
	op.value = value{id: h.valueID(), size: w.rng.IntN(w.largest)}
	if len(w.leases) > 0 && w.rng.IntN(3) == 0 {
		op.lease = w.lease()
	}
	return op
}

func (w *writer) removal(op *operation) *operation {
	keys := slices.Sorted(maps.Keys(w.model))
	op.kind, op.keys = remove, keys[w.rng.IntN(len(keys)):][:1]
	if w.rng.IntN(4) == 0 {
		op.kind, op.keys = removeRange, keys
	}
	return op
}

func (w *writer) key(sort string) string {
	return fmt.Sprintf("w%d/%s%d", w.id, sort, w.rng.IntN(keysPerPrefix))
}

func (w *writer) lease() int64 {
	leases := slices.Sorted(maps.Keys(w.leases))
	return leases[w.rng.IntN(len(leases))]
}

// send sends the operation and returns its revision. An answer that contradicts
// the writer's model is an invalidAnswer.
func (op *operation) send(ctx context.Context, c *clientv3.Client, own model) (int64, error) {
	switch op.kind {
	case put:
		r, err := c.Put(ctx, op.keys[0], string(op.value.bytes()), clientv3.WithLease(clientv3.LeaseID(op.lease)))
		if err != nil {
			return 0, err
		}
		return r.Header.Revision, nil
	case putTwo:
		return op.sendTxn(ctx, c, own)
	case remove:
		r, err := c.Delete(ctx, op.keys[0])
		return deleted(r, err, 1)
	case removeRange:
		r, err := c.Delete(ctx, fmt.Sprintf("w%d/", op.writer), clientv3.WithPrefix())
		return deleted(r, err, len(op.keys))
	case grant:
		r, err := clientv3.RetryLeaseClient(c).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: op.lease, TTL: leaseTTL})
		if err != nil {
			return 0, err
		}
		return r.Header.Revision, nil
	case revoke:
		r, err := c.Revoke(ctx, clientv3.LeaseID(op.lease))
		if err != nil {
			return 0, err
		}
		return r.Header.Revision, nil
	default:
		r, err := c.Compact(ctx, op.revision)
		if err != nil {
			return 0, err
		}
		return r.Header.Revision, nil
	}
}

func (op *operation) sendTxn(ctx context.Context, c *clientv3.Client, own model) (int64, error) {
	first, second := op.keys[0], op.keys[1]
	text, lease := string(op.value.bytes()), clientv3.WithLease(clientv3.LeaseID(op.lease))
	r, err := c.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(first), "=", own[first].mod)).
		Then(clientv3.OpPut(first, text, lease), clientv3.OpPut(second, text, lease)).
		Commit()
	if err != nil {
		return 0, err
	}
	if !r.Succeeded {
		return 0, &invalidResponse{errors.New("the key's revision is not the acknowledged one")}
	}
	return r.Header.Revision, nil
}

func deleted(r *clientv3.DeleteResponse, err error, want int) (int64, error) {
	if err != nil {
		return 0, err
	}
	if r.Deleted != int64(want) {
		return 0, &invalidResponse{fmt.Errorf("%d keys were deleted, want %d", r.Deleted, want)}
	}
	return r.Header.Revision, nil
}
