// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"container/heap"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// topRecords keeps the first records in the order of a sorted read with a limit. Among records that
// sort as equal, lower keys come first in both sort directions, as in a read without a limit.
// etcd's sort is not stable.
type topRecords struct {
	db      database
	options ReadOptions
	order   func(a, b Record) int

	records []topRecord // becomes a heap at options.Limit records, with the one that sorts last at its root
	cut     bool        // the limit has excluded some records
	buffer  []byte      // for values that are expanded to compare them

	held, reserved int // bytes
}

type topRecord struct {
	Record
	onlyHead bool // Record is the head of a large record, until complete reads the rest
}

// recordOverhead is about the memory of a kept record, beside its bytes.
const recordOverhead = 96

func newTopRecords(db database, o ReadOptions) *topRecords {
	by := recordOrder(o)
	order := func(a, b Record) int { return cmp.Or(by(a, b), bytes.Compare(a.Key(), b.Key())) }
	return &topRecords{db: db, options: o, order: order}
}

// add copies a record if it is among the first so far.
func (t *topRecords) add(r codec.Stored, onlyHead bool) error {
	if int64(len(t.records)) < t.options.Limit {
		kept, err := t.keep(r, nil)
		t.records = append(t.records, topRecord{kept, onlyHead})
		if err == nil && int64(len(t.records)) == t.options.Limit {
			heap.Init(t)
		}
		return err
	}
	t.cut = true
	compared, err := r.Head(), error(nil)
	if t.options.SortTarget == pb.RangeRequest_VALUE {
		compared, err = expandIn(t.db, &t.buffer, r)
	}
	last := &t.records[0]
	if err != nil || t.order(compared, last.Record) > 0 {
		return err
	}
	last.onlyHead = onlyHead
	last.Record, err = t.keep(r, last.Record)
	if err == nil {
		heap.Fix(t, 0)
	}
	return err
}

// complete replaces heads by the records that read returns for them.
func (t *topRecords) complete(read func(head Record) (codec.Stored, error)) error {
	for i, r := range t.records {
		if !r.onlyHead {
			continue
		}
		whole, err := read(r.Record)
		if err != nil {
			return err
		}
		t.records[i].Record, err = t.keep(whole, r.Record)
		if err != nil {
			return err
		}
	}
	return nil
}

// keep returns an expanded copy of r. It reuses the memory of the record that r replaces, if
// that is about as large.
func (t *topRecords) keep(r codec.Stored, replaced Record) (Record, error) {
	into := replaced[:0]
	if size := r.Size(); cap(into) < size || cap(into) > 2*size {
		t.held += size - cap(into)
		if err := t.reserve(t.held + (len(t.records)+1)*recordOverhead + cap(t.buffer)); err != nil {
			return nil, err
		}
		into = make(Record, 0, size)
	}
	kept, err := r.AppendTo(into)
	if err != nil {
		return nil, t.db.ReadFailed(err)
	}
	return kept, nil
}

// reserve raises the reservation to a total, in steps that grow like the blocks of frames.
func (t *topRecords) reserve(total int) error {
	if total <= t.reserved || t.options.Reserve == nil {
		return nil
	}
	step := max(total-t.reserved, min(t.reserved, maxBlock))
	t.reserved += step
	return t.options.Reserve(step)
}

func (t *topRecords) sorted() []Record {
	records := make([]Record, len(t.records))
	for i, r := range t.records {
		records[i] = r.Record
	}
	slices.SortFunc(records, t.order)
	return records
}

// These methods implement heap.Interface. The heap neither grows nor shrinks.

func (t *topRecords) Len() int { return len(t.records) }
func (t *topRecords) Less(i, j int) bool {
	return t.order(t.records[i].Record, t.records[j].Record) > 0
}
func (t *topRecords) Swap(i, j int) { t.records[i], t.records[j] = t.records[j], t.records[i] }
func (t *topRecords) Push(any)      { panic("kv: the heap of a sorted read has a fixed size") }
func (t *topRecords) Pop() any      { panic("kv: the heap of a sorted read has a fixed size") }
