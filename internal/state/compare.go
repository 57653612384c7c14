// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"cmp"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
)

// freeLookups is the number of compares that cost a transaction nothing if they
// need only the revisions of one key.
const freeLookups = 256

// largeRecordBytes is the size from which a compared record counts for admission.
const largeRecordBytes = 16 << 10

// comparer evaluates the compares of one transaction, all on the same state.
type comparer struct {
	view    view
	budget  *budget
	lookups int
	charged int
	largest int                 // the most bytes that hold has reserved
	known   map[compareKey]bool // results of charged compares, from the second one on
}

// compareKey identifies compares with the same result.
type compareKey struct {
	key, end, value string
	target          pb.Compare_CompareTarget
	result          pb.Compare_CompareResult
	number          int64
}

func (e *comparer) all(compares []*pb.Compare) (bool, error) {
	for _, c := range compares {
		if holds, err := e.one(c); err != nil || !holds {
			return false, err
		}
	}
	return true, nil
}

func (e *comparer) one(c *pb.Compare) (bool, error) {
	if len(c.RangeEnd) == 0 && c.Target != pb.Compare_VALUE && e.lookups < freeLookups {
		e.lookups++
		record, _, err := e.view.LatestHead(c.Key)
		return compareRecord(c, record), err
	}
	e.charged++
	if e.charged == 1 {
		return e.read(c)
	}
	key := compareKey{string(c.Key), string(c.RangeEnd), string(c.GetValue()), c.Target, c.Result, operand(c)}
	if holds, known := e.known[key]; known {
		return holds, nil
	}
	holds, err := e.read(c)
	if e.known == nil {
		e.known = make(map[compareKey]bool)
	}
	e.known[key] = holds
	return holds, err
}

// hold reserves the memory of a large record while it is compared, one at a time.
// That is no part of the budget, and Apply reserves nothing.
func (e *comparer) hold(size int) error {
	if e.budget.reserve == nil || size < largeRecordBytes {
		return nil
	}
	more := max(size-e.largest, 0)
	e.largest += more
	return e.budget.reserve(more)
}

var errCompareFails = errors.New("state: the compare does not hold")

// read evaluates a compare and charges for it. With a range end it must hold for
// every key in the range. A missing key compares as zeros, except that its value
// equals nothing.
func (e *comparer) read(c *pb.Compare) (bool, error) {
	if len(c.RangeEnd) == 0 {
		record, err := e.budget.latest(e.view, c.Key)
		if err == nil {
			err = e.hold(len(record))
		}
		return (record != nil || c.Target != pb.Compare_VALUE) && compareRecord(c, record), err
	}
	found := false
	err := e.budget.visit(e.view, rangeOf(c.Key, c.RangeEnd), 0, func(k kv.Visited) error {
		found = true
		record, size, err := k.Head()
		if err == nil && c.Target == pb.Compare_VALUE {
			record, err = k.Record()
		}
		if err == nil {
			err = e.hold(len(record))
		}
		if err != nil {
			return err
		}
		if err := e.budget.charge(max(keyCost, size)); err != nil || compareRecord(c, record) {
			return err
		}
		return errCompareFails
	})
	if errors.Is(err, errCompareFails) {
		return false, nil
	}
	return found || c.Target != pb.Compare_VALUE && compareRecord(c, nil), err
}

func operand(c *pb.Compare) int64 {
	switch c.Target {
	case pb.Compare_CREATE:
		return c.GetCreateRevision()
	case pb.Compare_MOD:
		return c.GetModRevision()
	case pb.Compare_VERSION:
		return c.GetVersion()
	case pb.Compare_LEASE:
		return c.GetLease()
	}
	return 0
}

// compareRecord compares one record; nil stands for a missing key.
func compareRecord(c *pb.Compare, r kv.Record) bool {
	var order int
	switch c.Target {
	case pb.Compare_VALUE:
		order = bytes.Compare(r.Value(), c.GetValue())
	case pb.Compare_CREATE:
		order = cmp.Compare(r.CreateRevision(), c.GetCreateRevision())
	case pb.Compare_MOD:
		order = cmp.Compare(r.ModRevision(), c.GetModRevision())
	case pb.Compare_VERSION:
		order = cmp.Compare(r.Version(), c.GetVersion())
	case pb.Compare_LEASE:
		order = cmp.Compare(r.Lease(), c.GetLease())
	}
	switch c.Result {
	case pb.Compare_EQUAL:
		return order == 0
	case pb.Compare_NOT_EQUAL:
		return order != 0
	case pb.Compare_GREATER:
		return order > 0
	case pb.Compare_LESS:
		return order < 0
	}
	return true // like etcd for an unknown operator
}
