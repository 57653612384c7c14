// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"errors"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/state"
)

// The limits of docs/reference/limits.md.
const (
	maxRequestBytes = 3 << 19
	maxReadBytes    = 128 << 20
	maxTxnOps       = 128
)

var largeKey = []byte(BulkPrefix + "large")

// useLargeValue takes requests, responses and the reads of writes to their limits.
func (c *client) useLargeValue() {
	c.mayFail = true
	k := c.newCall(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: largeKey, Value: make([]byte, maxRequestBytes+c.IntN(1<<19))})
	if c.invoke(k, new(pb.PutResponse)) == nil {
		c.w.locked(func() { c.w.failf(ruleResponse, "%v succeeds, although it is too large", k) })
	}
	put := &pb.PutRequest{Key: largeKey, Value: c.bytes(maxRequestBytes - 1000 - c.IntN(1<<18))}
	if err := c.write(pb.KV_Put_FullMethodName, put, new(pb.PutResponse)); is(err, rpctypes.ErrGRPCRequestTooLarge) {
		c.w.locked(func() { c.w.failf(ruleResponse, "a put of %d bytes fails with %v", len(put.Value), err) })
	}
	clients := slices.Repeat([]func(*client){(*client).readLargeValue}, 12+c.IntN(12))
	if c.chance(60) { // each member copies all that these read, so only one exceeds the budget
		clients = []func(*client){spendBudget(2), spendBudget(30), spendBudget(2), spendBudget(maxTxnOps - 1)}
	}
	var running sync.WaitGroup
	for _, run := range clients {
		f := c.asRoot()
		f.mayFail = true
		running.Go(func() { run(f) })
	}
	running.Wait()
	c.fork().asRoot().watchFragments(put.Value)
	c.insist(func(c *client) error {
		return c.write(pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: largeKey, PrevKv: c.chance(50)}, new(pb.DeleteRangeResponse))
	})
}

// watchFragments watches a revision that exceeds a response together with its previous values.
func (c *client) watchFragments(value []byte) {
	c.mayFail = true
	out, small := new(pb.TxnResponse), append(slices.Clone(largeKey), 0)
	r := txnOf(putOp(&pb.PutRequest{Key: largeKey, Value: value}), putOp(&pb.PutRequest{Key: small}))
	if c.write(pb.KV_Txn_FullMethodName, r, out) == nil {
		c.joinCrowd([]*pb.WatchCreateRequest{{Key: largeKey, RangeEnd: append(small, 0), StartRevision: out.Header.Revision, PrevKv: true, Fragment: true}}, 0)
	}
}

// readLargeValue competes with others for the memory of responses.
func (c *client) readLargeValue() {
	r := &pb.RangeRequest{Key: largeKey, RangeEnd: pick(c.Rand, nil, bulkKeys.end), Serializable: c.chance(50)}
	switch c.IntN(4) {
	case 0:
		c.getStream(r)
	case 1:
		c.txn(txnOf(rangeOp(r)))
	default:
		_, _ = c.get(r)
	}
}

// spendBudget returns a write that reads the large value repeatedly. Its response is small.
func spendBudget(reads int) func(*client) {
	return func(c *client) {
		read := rangeOp(&pb.RangeRequest{Key: largeKey, KeysOnly: true})
		r := txnOf(append(slices.Repeat([]*pb.RequestOp{read}, reads), putOp(&pb.PutRequest{Key: c.key(), Value: c.bytes(16)}))...)
		var before int
		c.w.locked(func() { before = c.w.begin(c.w.newest()).reads(r) })
		if c.write(pb.KV_Txn_FullMethodName, r, new(pb.TxnResponse)) != nil && before > maxReadBytes {
			c.w.config.Reach(reachReadLimit)
		}
	}
}

// reads returns the size of the single keys that a transaction reads.
func (e *execution) reads(r *pb.TxnRequest) (bytes int) {
	for _, op := range e.path(r) {
		if q := op.GetRequestRange(); q != nil && len(q.RangeEnd) == 0 && q.Revision == 0 && !q.CountOnly {
			bytes += len(e.get(q.Key, e.base).GetValue())
		}
	}
	return bytes
}

// budgetLocked returns an error if a write reads too much. Only those of spendBudget come
// near the limit, and there the member's result decides.
func (w *Workload) budgetLocked(request proto.Message, result error) error {
	r, ok := request.(*pb.TxnRequest)
	if !ok || len(r.Success) < maxTxnOps/2 {
		return nil
	}
	if result != nil && !errors.Is(result, state.ErrReadLimit) {
		return nil // permissions are checked first; the model must confirm the error
	}
	if reads := w.begin(w.newest()).reads(r); reads > maxReadBytes || reads > maxReadBytes*9/10 && errors.Is(result, state.ErrReadLimit) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}
