// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"fmt"
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// GuardedLog is the log as hraft sees it. It stops the member instead of
// carrying out a write that raft never makes:
//
//   - The entries after the snapshot have no gaps, and their terms do not decrease.
//   - An applied entry is not overwritten.
//
// It returns applied commands without their data (log_headers.go).
type GuardedLog struct {
	*Log
	applied func() uint64
	headers headerCache

	tail      Position    // the last entry that StoreLogs stored; only hraft's main loop uses it
	rewinding atomic.Bool // see SetRewinding
	deleting  sync.Mutex  // hraft deletes from both ends of the log at once, and each deletion depends on what is left
}

// SetRewinding makes the log report a conflict at every index and ignore all writes, so
// that the transport can lower hraft's last index after a checkpoint.
func (g *GuardedLog) SetRewinding(on bool) { g.rewinding.Store(on) }

func (g *GuardedLog) StoreLog(l *hraft.Log) error { return g.StoreLogs([]*hraft.Log{l}) }

func (g *GuardedLog) StoreLogs(logs []*hraft.Log) error {
	if g.rewinding.Load() {
		return nil
	}
	previous, err := g.lastPosition()
	if err != nil {
		return g.FailWrite(err)
	}
	// DeleteRange takes a conflict at the start of the log for a truncation.
	if len(logs) > 0 && logs[0].Term > previous.Term && logs[0].Index <= min(previous.Index, g.applied()) {
		return g.FailWrite(fmt.Errorf("%w: the leader has entry %d in term %d, "+
			"and this member has applied one of an earlier term",
			ErrDiverged, logs[0].Index, logs[0].Term))
	}
	for _, l := range logs {
		if l.Index != previous.Index+1 || l.Term < previous.Term {
			return g.FailWrite(fmt.Errorf("raft log %s: entry %d of term %d cannot follow entry %d of term %d",
				g.path, l.Index, l.Term, previous.Index, previous.Term))
		}
		previous = Position{Index: l.Index, Term: l.Term}
	}
	g.tail = previous
	return g.Log.StoreLogs(logs)
}

// lastPosition returns the last entry, or the snapshot if the log is empty.
func (g *GuardedLog) lastPosition() (Position, error) {
	last, err := g.LastIndex()
	switch {
	case err != nil:
		return Position{}, fmt.Errorf("read raft log %s: %w", g.path, err)
	case last == 0:
		return g.snapshots.Newest(), nil
	case last == g.tail.Index:
		return g.tail, nil
	}
	var l hraft.Log
	err = g.Log.GetLog(last, &l)
	return Position{Index: l.Index, Term: l.Term}, err
}

func (g *GuardedLog) GetLog(index uint64, l *hraft.Log) error {
	if g.rewinding.Load() {
		*l = hraft.Log{Index: index, Type: hraft.LogNoop} // term 0 conflicts with every entry
		return nil
	}
	if index <= g.applied() {
		return g.getApplied(index, l)
	}
	return g.Log.GetLog(index, l)
}

func (g *GuardedLog) DeleteRange(first, last uint64) error {
	if g.rewinding.Load() {
		return nil
	}
	g.deleting.Lock()
	defer g.deleting.Unlock()
	oldest, err := g.FirstIndex()
	if err != nil {
		return g.FailWrite(fmt.Errorf("read raft log %s: %w", g.path, err))
	}
	if first <= oldest && first <= g.snapshots.Newest().Index {
		return g.deleteSnapshotted(first, last)
	}
	if applied := g.applied(); first <= applied {
		return g.FailWrite(fmt.Errorf("%w: the leader's log differs from entry %d on, and this member has applied entry %d",
			ErrDiverged, first, applied))
	}
	if first <= oldest {
		if err := g.expectEmpty(); err != nil {
			return g.FailWrite(err)
		}
	}
	return g.Log.DeleteRange(first, last)
}

// deleteSnapshotted deletes entries that the snapshot replaces. It keeps the snapshot's
// own entry if that is the last one: hraft counts trailing entries that a new leader may
// have just deleted, and after a crash an empty log would look like a lost one. An
// installation clears only a log that lacks this entry.
func (g *GuardedLog) deleteSnapshotted(first, last uint64) error {
	end, err := g.LastIndex()
	if err != nil {
		return g.FailWrite(fmt.Errorf("read raft log %s: %w", g.path, err))
	}
	if snapshot := g.snapshots.Newest(); last == end && end == snapshot.Index {
		var l hraft.Log
		if g.Log.GetLog(end, &l) == nil && l.Term == snapshot.Term {
			last--
		}
	}
	if keep := g.KeepFrom.Load(); keep > 0 && last < end { // other deletions reach the end
		last = min(last, keep-1)
	}
	if last < first {
		return nil
	}
	return g.Log.DeleteRange(first, last)
}

// expectEmpty prepares for a new leader that overwrites all entries after the
// snapshot. Otherwise a crash before its entries are written would look like a
// lost log.
func (g *GuardedLog) expectEmpty() error {
	newest, err := g.snapshots.List()
	if err == nil {
		err = g.Sync()
	}
	if err != nil || len(newest) == 0 {
		return err
	}
	g.started = false
	return g.snapshots.installation.logEmptied(newest[0])
}
