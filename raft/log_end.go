// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// LogEnd is the term and index of the last entry of a log, committed or not. If
// the log is empty, they are those of the snapshot.
type LogEnd struct{ Term, Index uint64 }

// Compare orders logs as an election does. The newest of several logs contains
// every committed entry that any of them has.
func (e LogEnd) Compare(other LogEnd) int {
	return cmp.Or(cmp.Compare(e.Term, other.Term), cmp.Compare(e.Index, other.Index))
}

// LogEnd returns the end of this member's log. Before the first write after a start or
// a truncation it reads from the disk, and may fail while a leader truncates the log.
func (n *Node) LogEnd() (LogEnd, error) {
	end, err := n.store.LogEnd(n.machine.AppliedIndex)
	return LogEnd{Term: end.Term, Index: end.Index}, err
}

// LastApplied returns the term and index of the last applied entry. It never waits, and also
// works after a failure.
func (n *Node) LastApplied() LogEnd {
	last := n.applier.lastApplied.Load()
	if last == nil { // a salvage
		return LogEnd{}
	}
	return LogEnd{Term: last.Term, Index: last.Index}
}

// TermAt returns the term of an entry in this member's log, or 0 if it cannot be read.
func (n *Node) TermAt(index uint64) uint64 {
	var entry hraft.Log
	if n.store.Log.GetInBackground(index, &entry) != nil {
		return 0
	}
	return entry.Term
}

// ReadLogEnd returns the end of a stopped member's log. It uses Dir, Member,
// LogStore and Logger of the configuration. It fails if only the machine can tell
// whether a checkpoint has replaced the log, or if an unfinished recovery has.
func ReadLogEnd(c Config) (LogEnd, error) {
	if err := c.complete(); err != nil {
		return LogEnd{}, err
	}
	end, err := storage.ReadLogEnd(c.storageConfig())
	return LogEnd{Term: end.Term, Index: end.Index}, err
}
