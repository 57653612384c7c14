// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// A transaction is checked completely before it writes anything, like in etcd:
// all compares, including those of nested transactions, select the branches on
// the unchanged state; then every request of these branches is checked and
// measured (see budget.go). So a refused transaction has changed nothing.

// branches contains the result of a transaction's compares, and of the nested
// transactions on its chosen branch.
type branches struct {
	succeeded bool
	nested    []branches
}

// chooseBranches evaluates the compares, and charges b for them.
func chooseBranches(v view, r *pb.TxnRequest, b *budget) (branches, error) {
	e := comparer{view: v, budget: b}
	return e.choose(r)
}

func (e *comparer) choose(r *pb.TxnRequest) (branches, error) {
	holds, err := e.all(r.GetCompare())
	if err != nil {
		return branches{}, err
	}
	b := branches{succeeded: holds}
	for _, op := range b.ops(r) {
		nested := op.GetRequestTxn()
		if nested == nil {
			continue
		}
		n, err := e.choose(nested)
		if err != nil {
			return branches{}, err
		}
		b.nested = append(b.nested, n)
	}
	return b, nil
}

func (b branches) ops(r *pb.TxnRequest) []*pb.RequestOp {
	if b.succeeded {
		return r.GetSuccess()
	}
	return r.GetFailure()
}

// checkTxn returns the first error of the requests on the chosen branches.
func checkTxn(v view, leases *lease.Table, r *pb.TxnRequest, b branches) error {
	nested := b.nested
	for _, op := range b.ops(r) {
		var err error
		switch {
		case op.GetRequestRange() != nil:
			err = checkRevision(v, op.GetRequestRange().Revision)
		case op.GetRequestPut() != nil:
			err = checkPut(v, leases, op.GetRequestPut())
		case op.GetRequestTxn() != nil:
			err = checkTxn(v, leases, op.GetRequestTxn(), nested[0])
			nested = nested[1:]
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkRevision applies etcd's rule for ranges in a transaction: zero is the
// current revision, and a negative revision is compared like any other.
func checkRevision(v view, revision int64) error {
	switch {
	case revision == 0:
		return nil
	case revision > v.Revision():
		return kv.ErrFuture
	case revision < v.Compacted():
		return kv.ErrCompacted
	}
	return nil
}

func checkPut(v view, leases *lease.Table, r *pb.PutRequest) error {
	if r.IgnoreValue && len(r.Value) != 0 {
		return ErrValueProvided
	}
	if r.IgnoreLease && r.Lease != 0 {
		return ErrLeaseProvided
	}
	if r.Lease != 0 {
		if _, known := leases.Lookup(r.Lease); !known {
			return lease.ErrNotFound
		}
	}
	if !r.IgnoreValue && !r.IgnoreLease {
		return nil
	}
	_, found, err := v.LatestHead(r.Key)
	if err == nil && !found {
		err = ErrKeyNotFound
	}
	return err
}

// txnWriter executes requests in one kv transaction.
type txnWriter struct {
	applier  *applier
	txn      *kv.Txn
	plan     *plan
	response *response // nil: nobody gets it
}

func (a *applier) txn(r *pb.TxnRequest) (Reply, error) {
	if err := a.authorizer().txn(r); err != nil {
		return Reply{}, err
	}
	return a.execute(r, func(w txnWriter, b branches) error { return w.response.addTxn(r, b, w.leaf) })
}

// single executes a request outside of a transaction, with the same budget.
func (a *applier) single(op *pb.RequestOp) (Reply, error) {
	return a.execute(&pb.TxnRequest{Success: []*pb.RequestOp{op}}, func(w txnWriter, _ branches) error {
		_, err := w.leaf(op)
		return err
	})
}

// execute checks and measures an authorized transaction, and calls write unless
// it is refused. It leaves the reply's payload in a.response, which saves a copy.
func (a *applier) execute(r *pb.TxnRequest, write func(txnWriter, branches) error) (Reply, error) {
	t := a.batch.Begin()
	defer t.End()
	w := txnWriter{applier: a, txn: t}
	if a.wantsResponse() {
		w.response = newResponse()
	}
	b, err := w.prepare(r)
	if err != nil {
		return Reply{}, err
	}
	if err := write(w, b); err != nil {
		return Reply{}, txnFailure(err)
	}
	if w.response == nil {
		return Reply{}, ErrNoResponse
	}
	a.response = w.response
	return Reply{Revision: t.Revision()}, nil
}

// prepare chooses the branches and makes the plan. It fails if the transaction is
// refused, and drops the response if only that is too large.
func (w *txnWriter) prepare(r *pb.TxnRequest) (branches, error) {
	a, v := w.applier, txnView{w.txn}
	spending := a.newBudget(r)
	defer a.addToEntry(r, &spending)
	mayRefuse := a.format >= budgetFormat || ReadOnly(r)
	responseOnly := a.format < budgetFormat && w.response == nil // nothing depends on the cost
	if responseOnly && (ReadOnly(r) || !withoutReads(r)) {
		return branches{}, ErrNoResponse
	}
	comparing := &spending
	if !mayRefuse || responseOnly {
		comparing = unlimitedBudget(nil)
	}
	b, err := chooseBranches(v, r, comparing)
	if err == nil {
		err = checkTxn(v, a.machine.leases, r, b)
	}
	if err != nil {
		return branches{}, err
	}
	w.plan = newPlan(r, b)
	if responseOnly {
		return b, nil
	}
	if a.format >= repeatsFormat && w.plan.repeats() {
		if w.plan.keepsDeleted() {
			return branches{}, ErrKeyNotFound
		}
		w.txn.AllowRepeatsOf(w.plan.isPut)
	}
	if err = w.plan.measure(v, &spending, a.compressed); overBudget(err) && !mayRefuse {
		w.response, err = nil, nil
	}
	return b, err
}

// leaf executes a request that is no transaction, and returns the revision after
// it.
func (w txnWriter) leaf(op *pb.RequestOp) (revision int64, err error) {
	switch {
	case op.GetRequestRange() != nil:
		err = w.rangeOp(op.GetRequestRange())
	case op.GetRequestPut() != nil:
		err = w.put(op.GetRequestPut())
	case op.GetRequestDeleteRange() != nil:
		err = w.deleteRange(op.GetRequestDeleteRange())
	}
	return w.txn.Revision(), err
}

func (w txnWriter) rangeOp(r *pb.RangeRequest) error {
	if w.response == nil {
		return nil
	}
	o := readOptions(r)
	o.FramesOnly = true
	result, err := w.txn.Range(rangeOf(r.Key, r.RangeEnd), o)
	w.response.addRange(result)
	return err
}

// put stores a key that checkPut has accepted, and adds the PutResponse.
func (w txnWriter) put(r *pb.PutRequest) error {
	value, leaseID, previous := r.Value, r.Lease, r.PrevKv && w.response != nil
	var old kv.Record
	switch {
	case r.IgnoreValue || previous:
		old, _ = w.txn.Latest(r.Key)
	case r.IgnoreLease:
		old, _ = w.txn.LatestHead(r.Key)
	}
	if r.IgnoreValue {
		value = old.Value()
	}
	if r.IgnoreLease {
		leaseID = old.Lease()
	}
	oldLease := w.store(r, value, leaseID).Lease()
	if err := w.applier.attach(r.Key, oldLease, leaseID); err != nil {
		return fmt.Errorf("attach a key to a checked lease: %v", err)
	}
	if previous && old != nil {
		w.response.addRecords(putPrevKV, old)
	}
	return nil
}

// deleteRange adds the DeleteRangeResponse. A range may have millions of keys, so their
// records are held only in the response.
func (w txnWriter) deleteRange(r *pb.DeleteRangeRequest) error {
	previous := r.PrevKv && w.response != nil
	if len(r.RangeEnd) == 0 {
		w.deleteKey(r.Key, previous)
		return nil
	}
	deleted, records := 0, recordBlocks{field: deletePrevKVs}
	for _, part := range w.plan.deletedBy(r) {
		if previous {
			if err := w.txn.Visit(part, 0, records.add); err != nil {
				return err
			}
		}
		deleted += w.txn.DeleteKeys(part, w.applier.detach)
	}
	w.response.addInt(deleteDeleted, int64(deleted))
	for _, block := range records.blocks {
		w.response.add(block)
	}
	return nil
}

func (w txnWriter) deleteKey(key []byte, previous bool) {
	removed := w.txn.Delete(kv.Range{Key: key}, previous)
	if len(removed) > 0 && removed[0].Lease() != 0 {
		w.applier.detach(key, removed[0].Lease())
	}
	w.response.addInt(deleteDeleted, int64(len(removed)))
	if previous {
		w.response.addRecords(deletePrevKVs, removed...)
	}
}

// isRequestError reports whether an error is caused by the request and the same
// on every member. Other errors come from the disk.
func isRequestError(err error) bool {
	return isResult(err) && !errors.Is(err, ErrCommand) && !errors.As(err, new(outdatedError))
}

// txnFailure hides the type of an error that occurs after the checks. Such an
// error is a disk failure or a bug, and the member must stop: half of the
// transaction is already in the batch.
func txnFailure(err error) error {
	return fmt.Errorf("state: transaction failed after its checks: %v", err)
}
