// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"iter"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// LogReader reads a member's log, including the entries that may not be committed.
type LogReader struct {
	End LogEnd // when the reader was created
	log *storage.Log
}

// LogReader returns a reader of this member's log. A leader may replace the entries that are not
// committed, so they are only stable while the cluster has none.
func (n *Node) LogReader() (LogReader, error) {
	end, err := n.LogEnd()
	return LogReader{End: end, log: n.store.Log}, err
}

// ReadLog calls use with the log of a stopped member. It uses the same fields of the configuration
// as [Recover].
func ReadLog(c Config, machine Machine, use func(LogReader)) (err error) {
	if err := c.completeForRecovery(); err != nil {
		return err
	}
	store, err := storage.Open(c.storageConfig(), machine.AppliedIndex(), storage.Hooks{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	end, err := store.LogEnd(machine.AppliedIndex)
	if err != nil {
		return err
	}
	use(LogReader{End: LogEnd{Term: end.Term, Index: end.Index}, log: store.Log})
	return nil
}

// Entries returns the entries after one index and up to another. It stops at the first error, which
// is ErrTruncated for an entry that the log does not have.
func (r LogReader) Entries(after, last uint64) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		for index := after + 1; index <= last; index++ {
			e, err := readWith(r.log.GetInBackground, index)
			if errors.Is(err, hraft.ErrLogNotFound) {
				err = ErrTruncated
			}
			if !yield(e, err) || err != nil {
				return
			}
		}
	}
}
