// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// guardedLog is the log as hraft sees it. It stops the member instead of
// carrying out a write that raft never makes:
//
//   - The entries after the snapshot have no gaps, and their terms do not fall.
//   - An applied entry is not overwritten.
type guardedLog struct {
	*raftLog
	snapshots *snapshotStore
	applied   func() uint64

	tail      position    // the last entry that StoreLogs stored; only hraft's main loop uses it
	rewinding atomic.Bool // see transport.rewindLastIndex
	deleting  sync.Mutex  // hraft deletes from both ends of the log at once, and each deletion depends on what is left
}

func (g *guardedLog) StoreLog(l *hraft.Log) error { return g.StoreLogs([]*hraft.Log{l}) }

func (g *guardedLog) StoreLogs(logs []*hraft.Log) error {
	if g.rewinding.Load() {
		return nil
	}
	previous, err := g.lastPosition()
	if err != nil {
		return g.failWrite(err)
	}
	// DeleteRange takes a conflict at the start of the log for a truncation.
	if len(logs) > 0 && logs[0].Term > previous.term && logs[0].Index <= min(previous.index, g.applied()) {
		return g.failWrite(fmt.Errorf("%w: the leader has entry %d in term %d, and this member has applied one of an earlier term",
			ErrDiverged, logs[0].Index, logs[0].Term))
	}
	for _, l := range logs {
		if l.Index != previous.index+1 || l.Term < previous.term {
			return g.failWrite(fmt.Errorf("raft log %s: entry %d of term %d cannot follow entry %d of term %d",
				g.path, l.Index, l.Term, previous.index, previous.term))
		}
		previous = position{l.Index, l.Term}
	}
	g.tail = previous
	return g.raftLog.StoreLogs(logs)
}

// lastPosition returns the last entry, or the snapshot if the log is empty.
func (g *guardedLog) lastPosition() (position, error) {
	last, err := g.LastIndex()
	switch {
	case err != nil:
		return position{}, fmt.Errorf("read raft log %s: %w", g.path, err)
	case last == 0:
		return g.snapshots.newestPosition(), nil
	case last == g.tail.index:
		return g.tail, nil
	}
	var l hraft.Log
	err = g.raftLog.GetLog(last, &l)
	return position{l.Index, l.Term}, err
}

func (g *guardedLog) GetLog(index uint64, l *hraft.Log) error {
	if g.rewinding.Load() {
		*l = hraft.Log{Index: index, Type: hraft.LogNoop} // term 0 conflicts with every entry
		return nil
	}
	return g.raftLog.GetLog(index, l)
}

func (g *guardedLog) DeleteRange(first, last uint64) error {
	if g.rewinding.Load() {
		return nil
	}
	g.deleting.Lock()
	defer g.deleting.Unlock()
	oldest, err := g.FirstIndex()
	if err != nil {
		return g.failWrite(fmt.Errorf("read raft log %s: %w", g.path, err))
	}
	if first <= oldest && first <= g.snapshots.newestPosition().index {
		return g.deleteSnapshotted(first, last)
	}
	if applied := g.applied(); first <= applied {
		return g.failWrite(fmt.Errorf("%w: the leader's log differs from entry %d on, and this member has applied entry %d",
			ErrDiverged, first, applied))
	}
	if first <= oldest {
		if err := g.expectEmpty(); err != nil {
			return g.failWrite(err)
		}
	}
	return g.raftLog.DeleteRange(first, last)
}

// deleteSnapshotted deletes entries that the snapshot replaces. It keeps the snapshot's
// own entry if that is the last one: hraft counts trailing entries that a new leader may
// have just deleted, and after a crash an empty log would look like a lost one. An
// installation clears only a log that lacks this entry.
func (g *guardedLog) deleteSnapshotted(first, last uint64) error {
	end, err := g.LastIndex()
	if err != nil {
		return g.failWrite(fmt.Errorf("read raft log %s: %w", g.path, err))
	}
	if snapshot := g.snapshots.newestPosition(); last == end && end == snapshot.index {
		var l hraft.Log
		if g.raftLog.GetLog(end, &l) == nil && l.Term == snapshot.term {
			last--
		}
	}
	if last < first {
		return nil
	}
	return g.raftLog.DeleteRange(first, last)
}

// expectEmpty prepares for a new leader that overwrites all entries after the
// snapshot. Otherwise a crash before its entries are written would look like a
// lost log.
func (g *guardedLog) expectEmpty() error {
	newest, err := g.snapshots.List()
	if err == nil {
		err = g.sync()
	}
	if err != nil || len(newest) == 0 {
		return err
	}
	g.started = false
	return g.snapshots.installation.logEmptied(newest[0])
}
