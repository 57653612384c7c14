// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
)

// One goroutine applies all writes, on every member and again after a restart, so
// what a write reads has a budget. Its unit is bytes: a record costs its size,
// but at least keyCost. The cost depends only on the replicated state.
//
// From budgetFormat on, every member measures a command before it changes
// anything, and refuses it if it is over the budget:
//
//	ErrReadLimit   the command alone costs more than MaxReadCost
//	ErrEntryFull   earlier commands of the entry have spent entryCost, and the
//	               command costs more than its allowance; it may be proposed again
//
// Two things count for the entry but not against MaxReadCost, because a client
// cannot avoid them and a command cannot repeat them: the keys that it deletes,
// and the deleted keys that one of its ranges skips. Keys that were deleted before
// the compact revision cost nothing, because only some members still have them. Ranges
// skip them one by one until the compactor has removed them, so right after a large delete
// and a compaction, a write with many ranges can delay the others beyond its budget.
//
// Members of older formats refused nothing. When their log is replayed, the budget
// therefore limits only the response: a command that exceeds it is executed, and its
// result is ErrNoResponse. Commands that read only a few keys stay out of the entry's
// budget there.
const budgetFormat = 4

const (
	// MaxReadCost limits what one write may read, in bytes.
	MaxReadCost = 128 << 20
	// SmallReadCost is a cost that is within the allowance of every command.
	SmallReadCost = 4 << 10

	keyCost       = 256     // the least cost of a key
	sortedKeyCost = 1 << 10 // the same if the range is sorted
	rangeCost     = 1 << 10 // the cost of starting a range

	// entryCost is the cost after which an entry admits only commands within
	// their allowance, which is allowanceFactor times their length.
	entryCost       = MaxReadCost / 4
	allowanceFactor = 64
	// oldEntryCost is entryCost before budgetFormat, where exceeding it loses
	// a response.
	oldEntryCost = 2 * MaxReadCost

	// maxResultBytes is the size of the results of one Apply from which it
	// builds no more responses. Only a member that catches up can reach it.
	maxResultBytes = 4 * MaxReadCost

	// stepCost is the cost after which a read calls reserve to ask whether it may continue.
	stepCost = 256 * keyCost
)

var (
	// ErrReadLimit: a write reads more than MaxReadCost. It has changed nothing.
	ErrReadLimit = errors.New("state: the write reads too much")
	// ErrEntryFull: the commands before it in its entry have read too much. The
	// command has changed nothing, and may be proposed again.
	ErrEntryFull = errors.New("state: the entry has read too much")
	// ErrNoResponse: the command was executed, but its response was not built.
	ErrNoResponse = errors.New("state: executed without a response")
)

// budget counts what one request reads.
type budget struct {
	limit    int64
	exceeded error // the error above the limit
	strict   bool  // exempt costs count against the limit, too

	spent       int64
	exempt      int64 // the part of spent that is not limited
	mostSkipped int64 // the highest cost of the missing keys of one range
	returned    int64 // the most bytes of records that the response contains

	reserve func(bytes int) error // as in kv.ReadOptions; may be nil
	stepped int64                 // spent at the last call of reserve
}

func unlimitedBudget(reserve func(bytes int) error) *budget {
	return &budget{limit: math.MaxInt64, reserve: reserve}
}

// newBudget returns the budget of the current command.
func (a *applier) newBudget(r *pb.TxnRequest) budget {
	allowance := min(max(allowanceFactor*int64(len(a.command)), SmallReadCost), MaxReadCost)
	switch {
	case a.format >= budgetFormat && a.entrySpent >= entryCost:
		return budget{limit: allowance, exceeded: ErrEntryFull, strict: true}
	case a.format < budgetFormat && a.entrySpent >= oldEntryCost && !ReadsFewKeys(r):
		return budget{limit: allowance, exceeded: ErrEntryFull}
	}
	return budget{limit: MaxReadCost, exceeded: ErrReadLimit}
}

// addToEntry adds what the current command has spent to its entry.
func (a *applier) addToEntry(r *pb.TxnRequest, b *budget) {
	switch {
	case a.format >= budgetFormat:
		a.entrySpent += b.spent
	case !ReadsFewKeys(r):
		a.entrySpent += b.spent - b.exempt
	}
}

func overBudget(err error) bool { return errors.Is(err, ErrReadLimit) || errors.Is(err, ErrEntryFull) }

func (b *budget) charge(cost int) error {
	b.spent += int64(cost)
	if b.spent-b.exempt > b.limit {
		return b.exceeded
	}
	if b.reserve == nil || b.spent-b.stepped < stepCost {
		return nil
	}
	b.stepped = b.spent
	return b.reserve(0)
}

func (b *budget) chargeExempt(cost int) error {
	if !b.strict {
		b.exempt += int64(cost)
	}
	return b.charge(cost)
}

// visit calls fn for the keys of r that exist at a revision; fn charges for
// them. visit charges for the range and for the keys that it skips.
func (b *budget) visit(v view, r kv.Range, revision int64, fn func(kv.Visited) error) error {
	if err := b.charge(rangeCost); err != nil {
		return err
	}
	var skipped int64
	return v.Visit(r, revision, func(k kv.Visited) error {
		if k.Exists {
			return fn(k)
		}
		cost := max(keyCost, len(k.Key))
		skipped += int64(cost)
		if skipped <= b.mostSkipped {
			return b.charge(cost)
		}
		b.mostSkipped = skipped
		return b.chargeExempt(cost)
	})
}

// latest returns the newest record of a key, nil if there is none, and charges
// for it.
func (b *budget) latest(v view, key []byte) (kv.Record, error) {
	record, _, err := v.Latest(key)
	if err != nil {
		return nil, err
	}
	return record, b.charge(max(keyCost, len(record)))
}
