// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv"
)

// measurer charges for the requests of a transaction before it writes anything.
// It reads the unchanged state, so it adds what the transaction's own writes may
// add to its ranges: the cost is an upper bound.
type measurer struct {
	view       view
	budget     *budget
	plan       *plan
	compressed compressedPuts
	deleted    keyrange.Interval // contains all keys that earlier requests delete
	deletes    bool              // there are such requests
}

// measure charges for executing the plan and for its response.
func (p *plan) measure(v view, b *budget, compressed compressedPuts) error {
	m := measurer{view: v, budget: b, plan: p, compressed: compressed}
	for _, op := range p.leaves {
		var err error
		switch {
		case op.GetRequestRange() != nil:
			err = m.rangeOp(op.GetRequestRange())
		case op.GetRequestPut() != nil:
			if r := op.GetRequestPut(); r.PrevKv || r.IgnoreValue {
				err = m.latest(r.Key, r.PrevKv)
			}
		case op.GetRequestDeleteRange() != nil:
			err = m.deleteOp(op.GetRequestDeleteRange())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// latest charges for the newest record of a key, which the response may contain.
func (m *measurer) latest(key []byte, returned bool) error {
	size, err := m.view.LatestSize(key)
	if err != nil {
		return err
	}
	if returned {
		m.budget.returned += int64(size)
	}
	return m.budget.charge(max(keyCost, size))
}

func (m *measurer) rangeOp(r *pb.RangeRequest) error {
	keys := keyrange.Of(r.Key, r.RangeEnd)
	for _, put := range m.plan.putsFrom(r.Key) {
		if !keys.Contains(put.Key) {
			break
		}
		size := len(put.Key) + m.compressed.valueLen(put)
		m.budget.returned += int64(size)
		if err := m.budget.charge(keyCost + size); err != nil {
			return err
		}
	}
	if len(r.RangeEnd) == 0 && r.Revision <= 0 {
		return m.latest(r.Key, !r.CountOnly)
	}
	least, sorted := keyCost, r.SortTarget != pb.RangeRequest_KEY || r.SortOrder == pb.RangeRequest_DESCEND
	if sorted && !r.CountOnly {
		least = sortedKeyCost
	}
	filtered := r.MinModRevision != 0 || r.MaxModRevision != 0 || r.MinCreateRevision != 0 || r.MaxCreateRevision != 0
	limited := r.Limit > 0 && !sorted && !filtered && !(m.deletes && m.deleted.Overlaps(keys))
	var count, total, largest int64
	err := m.budget.visit(m.view, rangeOf(r.Key, r.RangeEnd), r.Revision, func(k kv.Visited) error {
		count++
		if len(r.RangeEnd) > 0 && (r.CountOnly || limited && count > r.Limit) {
			return m.budget.charge(max(least, len(k.Key)))
		}
		_, size, err := k.Head()
		if err != nil {
			return err
		}
		total, largest = total+int64(size), max(largest, int64(size))
		return m.budget.charge(max(least, size))
	})
	if r.Limit > 0 && r.Limit < count { // a sorted or filtered range reads more than it returns
		total = min(total, r.Limit*largest)
	}
	m.budget.returned += total
	return err
}

func (m *measurer) deleteOp(r *pb.DeleteRangeRequest) error {
	keys := keyrange.Of(r.Key, r.RangeEnd)
	if m.deletes {
		keys = keys.Hull(m.deleted)
	}
	m.deleted, m.deletes = keys, true
	if len(r.RangeEnd) == 0 {
		if !r.PrevKv {
			return nil
		}
		return m.latest(r.Key, true)
	}
	charge := m.budget.chargeExempt
	if m.plan.overlapping {
		charge = m.budget.charge
	}
	for _, part := range m.plan.deletedBy(r) {
		if err := m.budget.charge(rangeCost); err != nil {
			return err
		}
		err := m.view.Visit(part, 0, func(k kv.Visited) error {
			if err := charge(max(keyCost, len(k.Key))); err != nil || !k.Exists || !r.PrevKv {
				return err
			}
			_, size, err := k.Head()
			if err != nil {
				return err
			}
			m.budget.returned += int64(size)
			return m.budget.charge(size)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Estimate is what a transaction reads.
type Estimate struct {
	Cost          int64 // in the unit of MaxReadCost
	ResponseBytes int64 // an upper bound of the records in its response
}

// ReadCost returns what a transaction would read if it were applied to this
// member's state now. It fails with ErrReadLimit or with the error of reserve,
// which is called as in Range. The estimate is zero if the transaction would be
// refused for another reason, which Apply decides.
func (m *Machine) ReadCost(id Identity, r *pb.TxnRequest, reserve func(bytes int) error) (Estimate, error) {
	if m.authorizer(m.currentRules(), id).txn(r) != nil {
		return Estimate{}, nil
	}
	b := budget{limit: MaxReadCost, exceeded: ErrReadLimit, reserve: reserve}
	err := m.readAtOneRevision(func(v revisionView) error {
		b.spent, b.exempt, b.mostSkipped, b.returned, b.stepped = 0, 0, 0, 0, 0
		chosen, err := chooseBranches(v, r, &b)
		if err != nil {
			return err
		}
		return newPlan(r, chosen).measure(v, &b, nil)
	})
	if isRequestError(err) && !overBudget(err) {
		return Estimate{}, nil
	}
	return Estimate{Cost: b.spent, ResponseBytes: b.returned}, err
}

// ReadsFewKeys reports whether a transaction reads only a few single keys,
// whatever the state.
func ReadsFewKeys(r *pb.TxnRequest) bool {
	const few = 8
	wide := func(op *pb.RequestOp) bool {
		return op.GetRequestTxn() != nil ||
			len(op.GetRequestRange().GetRangeEnd()) > 0 ||
			len(op.GetRequestDeleteRange().GetRangeEnd()) > 0
	}
	return len(r.Compare)+max(len(r.Success), len(r.Failure)) <= few &&
		!slices.ContainsFunc(r.Compare, func(c *pb.Compare) bool { return len(c.GetRangeEnd()) > 0 }) &&
		!slices.ContainsFunc(r.Success, wide) && !slices.ContainsFunc(r.Failure, wide)
}
