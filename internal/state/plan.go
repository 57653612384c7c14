// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv"
)

// plan is what a transaction does once its branches are chosen.
type plan struct {
	leaves []*pb.RequestOp  // the requests in order, without the transactions around them
	puts   []*pb.PutRequest // sorted by key; nil until putsFrom needs them

	// parts is nil unless there are several deletions of ranges. It has the parts of
	// each deletion that no earlier one covers. A key is then visited once, however often
	// the transaction deletes it.
	parts map[*pb.DeleteRangeRequest][]kv.Range
	// overlapping is set if there are several deletions of ranges, and one contains a
	// key that is put. Each deletion then visits its whole range.
	overlapping bool
}

// repeatsFormat is the format from which a transaction may both put and delete a
// key. The API refuses that before.
const repeatsFormat = 6

func newPlan(r *pb.TxnRequest, b branches) *plan {
	p := &plan{leaves: b.ops(r)}
	if len(b.nested) > 0 {
		p.leaves = b.appendLeaves(nil, r)
	}
	var deletes []*pb.DeleteRangeRequest
	for _, op := range p.leaves {
		if d := op.GetRequestDeleteRange(); len(d.GetRangeEnd()) > 0 {
			deletes = append(deletes, d)
		}
	}
	if len(deletes) < 2 {
		return p
	}
	p.overlapping = slices.ContainsFunc(deletes, p.containsPut)
	if !p.overlapping {
		p.parts = divideDeletes(deletes)
	}
	return p
}

// containsPut reports whether the range of a deletion contains a key that is put.
func (p *plan) containsPut(d *pb.DeleteRangeRequest) bool {
	puts := p.putsFrom(d.Key)
	return len(puts) > 0 && keyrange.Of(d.Key, d.RangeEnd).Contains(puts[0].Key)
}

// isPut reports whether the transaction puts a key.
func (p *plan) isPut(key []byte) bool {
	puts := p.putsFrom(key)
	return len(puts) > 0 && bytes.Equal(puts[0].Key, key)
}

// repeats reports whether a key is both put and deleted.
func (p *plan) repeats() bool {
	return len(p.leaves) > 1 && slices.ContainsFunc(p.leaves, func(op *pb.RequestOp) bool {
		d := op.GetRequestDeleteRange()
		return d != nil && p.containsPut(d)
	})
}

// keepsDeleted reports whether a put keeps the value or the lease of a key that an
// earlier request deletes. The API refuses such a transaction unless the deleted range is
// unbounded, so only those ranges are checked.
func (p *plan) keepsDeleted() bool {
	var from []byte // all keys from it on are deleted; nil: none
	for _, op := range p.leaves {
		d, put := op.GetRequestDeleteRange(), op.GetRequestPut()
		if bytes.Equal(d.GetRangeEnd(), []byte{0}) && (from == nil || bytes.Compare(d.Key, from) < 0) {
			from = d.Key
		}
		if from != nil && (put.GetIgnoreValue() || put.GetIgnoreLease()) && bytes.Compare(from, put.Key) <= 0 {
			return true
		}
	}
	return false
}

func (b branches) appendLeaves(leaves []*pb.RequestOp, r *pb.TxnRequest) []*pb.RequestOp {
	nested := b.nested
	for _, op := range b.ops(r) {
		if op.GetRequestTxn() == nil {
			leaves = append(leaves, op)
			continue
		}
		leaves, nested = nested[0].appendLeaves(leaves, op.GetRequestTxn()), nested[1:]
	}
	return leaves
}

// putsFrom returns the puts from a key on, in key order.
func (p *plan) putsFrom(key []byte) []*pb.PutRequest {
	if p.puts == nil {
		p.puts = []*pb.PutRequest{}
		for _, op := range p.leaves {
			if put := op.GetRequestPut(); put != nil {
				p.puts = append(p.puts, put)
			}
		}
		slices.SortFunc(p.puts, func(a, b *pb.PutRequest) int { return bytes.Compare(a.Key, b.Key) })
	}
	i, _ := slices.BinarySearchFunc(p.puts, key, func(r *pb.PutRequest, key []byte) int {
		return bytes.Compare(r.Key, key)
	})
	return p.puts[i:]
}

// deletedBy returns the ranges in which a deletion can find keys, in key order.
func (p *plan) deletedBy(r *pb.DeleteRangeRequest) []kv.Range {
	if p.parts == nil || len(r.RangeEnd) == 0 {
		return []kv.Range{rangeOf(r.Key, r.RangeEnd)}
	}
	return p.parts[r]
}

// divideDeletes cuts the key space at all bounds of the deletions, and gives each
// segment to the first deletion that covers it.
func divideDeletes(deletes []*pb.DeleteRangeRequest) map[*pb.DeleteRangeRequest][]kv.Range {
	var bounds [][]byte // segment i starts at bounds[i]; the last one has no end
	for _, d := range deletes {
		bounds = append(bounds, d.Key)
		if end := keyrange.Of(d.Key, d.RangeEnd).To; end != nil {
			bounds = append(bounds, end)
		}
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	next := make([]int, len(bounds)+1) // leads to the first free segment from i on
	for i := range next {
		next[i] = i
	}
	free := func(i int) int {
		for next[i] != i {
			next[i], i = next[next[i]], next[next[i]]
		}
		return i
	}
	parts := make(map[*pb.DeleteRangeRequest][]kv.Range, len(deletes))
	for _, d := range deletes {
		keys := keyrange.Of(d.Key, d.RangeEnd)
		first, _ := slices.BinarySearchFunc(bounds, d.Key, bytes.Compare)
		for i := free(first); i < len(bounds) && keys.EndsAfter(bounds[i]); i = free(i) {
			next[i] = i + 1
			parts[d] = append(parts[d], segment(bounds, i))
		}
	}
	return parts
}

func segment(bounds [][]byte, i int) kv.Range {
	switch {
	case i+1 == len(bounds):
		return rangeOf(bounds[i], []byte{0})
	case bytes.Equal(bounds[i+1], []byte{0}): // as an end it would mean no end
		return rangeOf(bounds[i], nil)
	}
	return rangeOf(bounds[i], bounds[i+1])
}

// withoutReads removes the nested transactions that only add to the response: they
// write nothing and cannot fail. It reports whether anything else is left.
func withoutReads(r *pb.TxnRequest) (matters bool) {
	onlyReads := func(op *pb.RequestOp) bool {
		switch {
		case op.GetRequestTxn() != nil:
			return !withoutReads(op.GetRequestTxn())
		case op.GetRequestRange() != nil:
			return op.GetRequestRange().Revision == 0
		}
		return false
	}
	r.Success, r.Failure = slices.DeleteFunc(r.Success, onlyReads), slices.DeleteFunc(r.Failure, onlyReads)
	return len(r.Success)+len(r.Failure) > 0
}
