// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"iter"

	hraft "github.com/hashicorp/raft"
)

// ErrTruncated: the log no longer has an entry.
var ErrTruncated = errors.New("raft: the log was truncated")

// AppliedEntries returns the entries after an index, up to the last one that is applied now.
// It does not keep them from being truncated. A corrupt entry is an error that leaves the member
// running, and counts in [Node.FailedReads].
func (n *Node) AppliedEntries(after uint64) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		n.applier.mu.Lock()
		installed, last := n.applier.installed, n.applier.last.Index
		n.applier.mu.Unlock()
		if after < installed { // until the log is cleared, it may have entries that were never committed
			yield(Entry{}, ErrTruncated)
			return
		}
		for index := after + 1; index <= last; index++ {
			e, err := readWith(n.store.Log.GetInBackground, index)
			if errors.Is(err, hraft.ErrLogNotFound) {
				err = ErrTruncated
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}

// LogBytesAfter returns about the size of the entries after an index.
func (n *Node) LogBytesAfter(index uint64) int64 { return n.store.Log.BytesAfter(index) }

// KeepTrailingLog makes a sole member keep as much log as it would for others, for a reader of
// [Node.AppliedEntries].
func (n *Node) KeepTrailingLog(keep bool) { n.snapshots.logHasReader.Store(keep) }
