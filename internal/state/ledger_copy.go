// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"io"
	"maps"
	"slices"

	"github.com/cleatd/cleat/kv"
)

// LedgerCopy is a ledger in memory, in the encoding of [View.Ledger]. A restore reads the CA of a
// backup with it, which needs neither a store nor the keys.
type LedgerCopy map[string][]byte

// Put adds a copy of an encoded item. The error is that of [DecodeLedgerItem].
func (l LedgerCopy) Put(key, value []byte) error {
	_, err := DecodeLedgerItem(key, value)
	if err == nil {
		l[string(key)] = bytes.Clone(value)
	}
	return err
}

// Get returns the value of an item, even if it has expired, or nil.
func (l LedgerCopy) Get(bucket string, key []byte) []byte {
	_, value, _ := getItem(copyTable(l), ledgerKey(bucket, key)) // Put has checked the item
	return value
}

// Set adds an item, or replaces it.
func (l LedgerCopy) Set(i LedgerItem) {
	l[string(ledgerKey(i.Bucket, i.Key))] = encodeItem(max(unixOrZero(i.Expires), 0), i.Value)
}

// Load adds the ledger of a checkpoint.
func (l LedgerCopy) Load(checkpoint io.Reader) error {
	return kv.ScanCheckpoint(checkpoint, tableLedger, l.Put)
}

// Apply applies the commands of [LedgerCommand] as a Machine does, and skips all others. Only
// those change the CA's buckets, and their result depends on nothing but the ledger: they are
// root's, and no alarm forbids them. Expired items stay, and conditions take them for missing.
// Unlike a Machine, it keeps a revocation that a [Fence] has refused: an administrator wanted it.
func (l LedgerCopy) Apply(entries []Entry) {
	for _, e := range entries {
		for _, command := range e.Commands {
			if k, _, body, err := splitCommand(command); err == nil && k == kindLedgerCommit {
				l.commit(body)
			}
		}
	}
}

func (l LedgerCopy) commit(body []byte) {
	now, ops, err := decodeOps(body)
	if err != nil || slices.ContainsFunc(ops, func(op Op) bool { return checkCondition(copyTable(l), now, op) != nil }) {
		return
	}
	for _, op := range ops {
		switch {
		case op.Check:
		case op.Value == nil:
			delete(l, string(ledgerKey(op.Bucket, op.Key)))
		default:
			l.Set(LedgerItem{Bucket: op.Bucket, Key: op.Key, Value: op.Value, Expires: op.Expires})
		}
	}
}

// Walk is [View.Ledger].
func (l LedgerCopy) Walk(fn func(key, value []byte) error) error {
	for _, key := range slices.Sorted(maps.Keys(l)) {
		if err := fn([]byte(key), l[key]); err != nil {
			return err
		}
	}
	return nil
}

// Items is an iterator over the items, in no particular order.
func (l LedgerCopy) Items(yield func(LedgerItem) bool) {
	for key, value := range l {
		if i, err := DecodeLedgerItem([]byte(key), value); err == nil && !yield(i) { // Put has checked them
			return
		}
	}
}

// Ancestors returns the lineage without the cluster itself, and without a source that it follows.
func (l LedgerCopy) Ancestors() Lineage {
	lineage := Lineage{}
	for i := range l.Items {
		if i.Bucket == lineageBucket {
			lineage.Decode(i.Key, i.Value)
		}
	}
	return lineage
}

// copyTable is a getter.
type copyTable LedgerCopy

func (t copyTable) Get(_ byte, key []byte) ([]byte, error) { return t[string(key)], nil }
