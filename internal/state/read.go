// SPDX-License-Identifier: Apache-2.0

package state

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
)

// view is a consistent view of the keys: that of a transaction, or the store at
// one revision.
type view interface {
	Revision() int64
	Compacted() int64
	Visit(r kv.Range, revision int64, fn func(kv.Visited) error) error
	Latest(key []byte) (record kv.Record, found bool, err error)
	LatestHead(key []byte) (record kv.Record, found bool, err error) // may lack its value
	LatestSize(key []byte) (int, error)
}

// txnView reads in a writing transaction, including its own changes. The commit
// returns disk errors.
type txnView struct{ *kv.Txn }

func (v txnView) Latest(key []byte) (kv.Record, bool, error) {
	record, found := v.Txn.Latest(key)
	return record, found, nil
}

func (v txnView) LatestHead(key []byte) (kv.Record, bool, error) {
	record, found := v.Txn.LatestHead(key)
	return record, found, nil
}

func (v txnView) LatestSize(key []byte) (int, error) { return v.Txn.LatestSize(key), nil }

type revisionView struct {
	store    keyReader
	revision int64
}

// keyReader is the store, or a view of it.
type keyReader interface {
	Compacted() int64
	Range(kv.Range, kv.ReadOptions) (kv.Result, error)
	Visit(r kv.Range, revision int64, fn func(kv.Visited) error) error
}

func (v revisionView) Revision() int64  { return v.revision }
func (v revisionView) Compacted() int64 { return v.store.Compacted() }

func (v revisionView) Range(r kv.Range, o kv.ReadOptions) (kv.Result, error) {
	if o.Revision > v.revision {
		return kv.Result{}, kv.ErrFuture
	}
	if o.Revision <= 0 {
		o.Revision = v.revision
	}
	result, err := v.store.Range(r, o)
	result.Revision = v.revision
	return result, err
}

func (v revisionView) Visit(r kv.Range, revision int64, fn func(kv.Visited) error) error {
	if revision > v.revision {
		return kv.ErrFuture
	}
	if revision <= 0 {
		revision = v.revision
	}
	return v.store.Visit(r, revision, fn)
}

func (v revisionView) Latest(key []byte) (kv.Record, bool, error) {
	return v.latest(key, kv.ReadOptions{})
}

func (v revisionView) LatestHead(key []byte) (kv.Record, bool, error) {
	return v.latest(key, kv.ReadOptions{KeysOnly: true})
}

func (v revisionView) latest(key []byte, o kv.ReadOptions) (kv.Record, bool, error) {
	result, err := v.Range(kv.Range{Key: key}, o)
	if err != nil || len(result.Records) == 0 {
		return nil, false, err
	}
	return result.Records[0], true, nil
}

func (v revisionView) LatestSize(key []byte) (int, error) {
	record, _, err := v.Latest(key)
	return len(record), err
}

func rangeOf(key, end []byte) kv.Range { return kv.Range{Key: key, End: end} }

func readOptions(r *pb.RangeRequest) kv.ReadOptions {
	return kv.ReadOptions{
		Revision: r.Revision, Limit: r.Limit,
		KeysOnly: r.KeysOnly, CountOnly: r.CountOnly,
		SortOrder: r.SortOrder, SortTarget: r.SortTarget,
		MinMod: r.MinModRevision, MaxMod: r.MaxModRevision,
		MinCreate: r.MinCreateRevision, MaxCreate: r.MaxCreateRevision,
	}
}

// Range reads keys from this member's state. For a linearizable read the caller
// first calls raft's AwaitReadIndex. Records are left out if Frames contain the same.
// Range fails with kv.ErrCompacted, kv.ErrFuture, an error of
// [auth.Rules.CheckRead], or the error of reserve (see [kv.ReadOptions]; it may
// be nil).
func (m *Machine) Range(id Identity, r *pb.RangeRequest, reserve func(bytes int) error) (kv.Result, error) {
	o := readOptions(r)
	o.FramesOnly, o.Reserve = true, reserve
	for {
		rules := m.currentRules()
		if err := rules.checkRange(id, r.Key, r.RangeEnd); err != nil {
			return kv.Result{}, err
		}
		result, err := m.store.Range(rangeOf(r.Key, r.RangeEnd), o)
		if m.rulesUnchanged(rules) {
			return result, err
		}
	}
}

func (r *activeRules) checkRange(id Identity, key, end []byte) error {
	if err := r.CheckRead(auth.Caller(id), key, end); err != nil {
		return err
	}
	return r.CheckRevision(auth.Caller(id))
}

// readGuard returns the permission check of a read in chunks. The reader calls it before it
// starts, and after it has read each chunk. It is cheap while the rules stay the same.
func (m *Machine) readGuard(id Identity, key, end []byte) func() error {
	var allowed *activeRules
	return func() error {
		for !m.rulesUnchanged(allowed) {
			allowed = m.currentRules()
			if err := allowed.checkRange(id, key, end); err != nil {
				return err
			}
		}
		return nil
	}
}

// Stream is Range in chunks, all at one revision.
func (m *Machine) Stream(
	id Identity, r *pb.RangeRequest, reserve func(bytes int) error, fn func(kv.Result) error,
) error {
	check := m.readGuard(id, r.Key, r.RangeEnd)
	if err := check(); err != nil {
		return err
	}
	o := readOptions(r)
	o.Reserve = reserve
	return m.store.Stream(rangeOf(r.Key, r.RangeEnd), o, func(result kv.Result) error {
		if err := check(); err != nil {
			return err
		}
		return fn(result)
	})
}

// Txn executes a read-only transaction (see [ReadOnly]) on this member's state,
// at one revision. reserve is called as in Range.
func (m *Machine) Txn(id Identity, r *pb.TxnRequest, reserve func(bytes int) error) (Reply, error) {
	for {
		rules := m.currentRules()
		if err := m.authorizer(rules, id).txn(r); err != nil {
			return Reply{}, err
		}
		if err := rules.CheckRevision(auth.Caller(id)); err != nil {
			return Reply{}, err
		}
		var reply Reply
		err := m.readAtOneRevision(func(v revisionView) (err error) {
			reply, err = m.readTxn(v, r, reserve)
			return err
		})
		if m.rulesUnchanged(rules) {
			return reply, err
		}
	}
}

// readAtOneRevision calls read with the current revision. The compact revision that read
// sees may belong to a later commit. So after kv.ErrCompacted it is called again with a view
// of the store, which is slower but has both revisions from the same commit.
func (m *Machine) readAtOneRevision(read func(revisionView) error) error {
	if err := read(revisionView{m.store, m.store.Revision()}); !errors.Is(err, kv.ErrCompacted) {
		return err
	}
	pinned, err := m.store.View()
	if err != nil {
		return err
	}
	// The view may contain a commit that other readers do not see yet.
	if err = m.store.Wait(context.Background(), pinned.Revision()); err == nil {
		err = read(revisionView{pinned, pinned.Revision()})
	}
	return errors.Join(err, pinned.Close())
}

// replyCopies is how often a record of a transaction's response is in memory: as
// it was read, and in the reply, with room for the parts around it.
const responseCopies = 3

// opsPerStep is the number of ranges after which a transaction reserves opBytes
// for each, which covers those that find nothing.
const opsPerStep, opBytes = 64, 256

func (m *Machine) readTxn(v revisionView, r *pb.TxnRequest, reserve func(bytes int) error) (Reply, error) {
	if reserve == nil {
		reserve = func(int) error { return nil }
	}
	b, err := chooseBranches(v, r, unlimitedBudget(reserve))
	if err != nil {
		return Reply{}, err
	}
	if err := checkTxn(v, m.leases, r, b); err != nil {
		return Reply{}, err
	}
	reserveCopies := func(bytes int) error { return reserve(responseCopies * bytes) }
	out, ops := newResponse(), 0
	err = out.addTxn(r, b, func(op *pb.RequestOp) (int64, error) {
		ops++
		if ops%opsPerStep == 0 {
			if err := reserve(opsPerStep * opBytes); err != nil {
				return 0, err
			}
		}
		q := op.GetRequestRange()
		o := readOptions(q)
		o.FramesOnly, o.Reserve = true, reserveCopies
		result, err := v.Range(rangeOf(q.GetKey(), q.GetRangeEnd()), o)
		out.addRange(result)
		return v.revision, err
	})
	if err != nil {
		return Reply{}, err
	}
	return Reply{Revision: v.revision, Payload: out.appendTo(nil)}, nil
}

// ReadOnly reports whether a transaction contains only ranges in both branches,
// and in those of its nested transactions.
func ReadOnly(r *pb.TxnRequest) bool {
	return onlyRanges(r.Success) && onlyRanges(r.Failure)
}

func onlyRanges(ops []*pb.RequestOp) bool {
	for _, op := range ops {
		if op.GetRequestRange() == nil && (op.GetRequestTxn() == nil || !ReadOnly(op.GetRequestTxn())) {
			return false
		}
	}
	return true
}

// Serializable reports whether every range of a read-only transaction is
// serializable, so that any member may serve it from its own state. Like in
// etcd, one with a nested transaction is linearizable.
func Serializable(r *pb.TxnRequest) bool {
	for _, ops := range [][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			if q := op.GetRequestRange(); q == nil || !q.Serializable {
				return false
			}
		}
	}
	return true
}
