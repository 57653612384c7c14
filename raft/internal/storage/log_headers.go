// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"fmt"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// How a leader bounds the entries that it reads for a member that is behind.
//
// hraft reads a fixed number of entries for each message, whatever their size, and the
// transport then sends only the first few megabytes. So hraft gets only the header of a
// command that this member has applied: its index and term, without the data. hraft has
// no other use for that data. After a start it passes such entries to the applier again,
// which skips them by their index. The transport calls Complete for the entries that it
// sends.
//
// The recent headers are cached, or the entries that did not fit into one message would be
// read again for the next. Applied entries never change, so only a deletion or corruption
// makes a header stale.
type headerCache [256]atomic.Pointer[Position]

func (c *headerCache) slot(index uint64) *atomic.Pointer[Position] { return &c[index%uint64(len(c))] }

// getApplied is GetLog for an applied entry. It leaves out the data of a command.
func (g *GuardedLog) getApplied(index uint64, l *hraft.Log) error {
	slot, first := g.headers.slot(index), g.CachedFirstIndex()
	header := slot.Load()
	if deleted := first == 0 || index < first; deleted || header == nil || header.Index != index {
		if err := g.Log.GetLog(index, l); err != nil || l.Type != hraft.LogCommand {
			return err
		}
		header = &Position{Index: index, Term: l.Term}
		slot.Store(header)
	}
	*l = hraft.Log{Index: index, Term: header.Term, Type: hraft.LogCommand}
	return nil
}

// Complete adds the data to an entry if GetLog has left it out. It fails if the entry has
// been deleted since or is corrupt, and the next GetLog then fails too.
func (g *GuardedLog) Complete(l *hraft.Log) error {
	if l.Type != hraft.LogCommand || len(l.Data) > 0 {
		return nil
	}
	index, term := l.Index, l.Term
	err := g.Log.GetLog(index, l)
	if err == nil && l.Term != term { // a checkpoint was about to replace the log
		err = fmt.Errorf("entry %d of the raft log %s has term %d instead of %d", index, g.path, l.Term, term)
	}
	if err != nil {
		g.headers.slot(index).Store(nil)
	}
	return err
}
