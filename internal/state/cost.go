// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// The quota counts the cost of a write as etcd does: key, value and a constant
// overhead for each put, even if it replaces another value.
const (
	keyOverhead = 256

	// LeaseCost is the cost of a lease in bytes.
	LeaseCost = 64
)

// PutCost returns the cost of a put in bytes.
func PutCost(r *pb.PutRequest) int { return keyOverhead + len(r.GetKey()) + len(r.GetValue()) }

// TxnCost returns the cost of a transaction's more expensive branch in bytes,
// including nested transactions. It is zero if the transaction stores nothing.
func TxnCost(r *pb.TxnRequest) int {
	return max(branchCost(r.GetSuccess()), branchCost(r.GetFailure()))
}

func branchCost(ops []*pb.RequestOp) int {
	cost := 0
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			cost += PutCost(put)
		}
		if nested := op.GetRequestTxn(); nested != nil {
			cost += TxnCost(nested)
		}
	}
	return cost
}

// deletedKeyCost returns the disk space, before compression, that deleting a key takes
// until Pebble frees its data. The key is written in a tombstone and in the history, and
// twice more when a history compaction deletes the old version and the tombstone.
func deletedKeyCost(key []byte) int64 { return 4*int64(len(key)) + 128 }

// WorstDeleteFactor bounds what deleting all keys writes, as a multiple of the store's size. It
// holds only if every file of a delete is compressed like the store, also a temporary one.
const WorstDeleteFactor = 4

// Deletes reports whether a transaction contains a delete, and whether one is of a range.
func Deletes(r *pb.TxnRequest) (deletes, ranges bool) {
	for _, ops := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range ops {
			if d := op.GetRequestDeleteRange(); d != nil {
				deletes, ranges = true, ranges || len(d.RangeEnd) > 0
			}
			if nested := op.GetRequestTxn(); nested != nil {
				d, r := Deletes(nested)
				deletes, ranges = deletes || d, ranges || r
			}
		}
	}
	return deletes, ranges
}

// DeleteCost returns the disk space that the deletes of a transaction's more expensive
// branch would take in this member's state. It reads only ranges, and stops once the cost
// exceeds limit. reserve is called as in Range, and may be nil. The cost is zero if the
// caller lacks permission, which Apply decides.
func (m *Machine) DeleteCost(
	id Identity, r *pb.TxnRequest, limit int64, reserve func(bytes int) error,
) (cost int64, err error) {
	if m.authorizer(m.currentRules(), id).txn(r) != nil {
		return 0, nil
	}
	err = m.readAtOneRevision(func(v revisionView) (err error) {
		cost, err = deleteMeasurer{v, unlimitedBudget(reserve)}.txn(r, limit)
		return err
	})
	return cost, err
}

// RevokeCost returns the disk space that deleting the keys of a lease would take in this
// member's state. It is zero if the lease does not exist.
func (m *Machine) RevokeCost(id int64) (cost int64, err error) {
	if _, known := m.leases.Lookup(id); !known {
		return 0, nil
	}
	err = lease.ScanKeys(leaseReader{m.store}, id, func(_ int64, key []byte) error {
		cost += deletedKeyCost(key) + int64(len(key)) // its attachment is deleted too
		return nil
	})
	return cost, err
}

// deleteMeasurer adds up the cost of deletes. Each method stops above its limit.
type deleteMeasurer struct {
	view   view
	budget *budget // only paces the reads
}

var errAboveLimit = errors.New("state: the cost is above the limit")

func (m deleteMeasurer) txn(r *pb.TxnRequest, limit int64) (int64, error) {
	success, err := m.branch(r.GetSuccess(), limit)
	if err != nil || success > limit {
		return success, err
	}
	failure, err := m.branch(r.GetFailure(), limit)
	return max(success, failure), err
}

func (m deleteMeasurer) branch(ops []*pb.RequestOp, limit int64) (total int64, err error) {
	for _, op := range ops {
		var cost int64
		switch {
		case op.GetRequestDeleteRange() != nil:
			cost, err = m.delete(op.GetRequestDeleteRange(), limit-total)
		case op.GetRequestTxn() != nil:
			cost, err = m.txn(op.GetRequestTxn(), limit-total)
		}
		total += cost
		if err != nil || total > limit {
			break
		}
	}
	return total, err
}

func (m deleteMeasurer) delete(r *pb.DeleteRangeRequest, limit int64) (cost int64, err error) {
	if len(r.RangeEnd) == 0 {
		return deletedKeyCost(r.Key), nil
	}
	err = m.budget.visit(m.view, rangeOf(r.Key, r.RangeEnd), 0, func(k kv.Visited) error {
		cost += deletedKeyCost(k.Key)
		if cost > limit {
			return errAboveLimit
		}
		return m.budget.charge(keyCost)
	})
	if errors.Is(err, errAboveLimit) {
		return cost, nil
	}
	return cost, err
}
