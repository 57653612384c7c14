// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"

	hraft "github.com/hashicorp/raft"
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
	if checkpoint := n.installation.replacing.Load(); checkpoint != nil && n.machine.AppliedIndex() >= checkpoint.Index {
		return LogEnd{Term: checkpoint.Term, Index: checkpoint.Index}, nil
	}
	if last := n.log.newest.last(); last.index > n.snapshots.newestPosition().index {
		return LogEnd{Term: last.term, Index: last.index}, nil
	}
	return logEnd(n.log, n.snapshots)
}

// LastIndexOf asks another member for the last index of its log. It needs no
// leader, and members of all versions respond.
func (n *Node) LastIndexOf(ctx context.Context, member uint64) (uint64, error) {
	return n.callNumber(ctx, member, callLastIndex, nil)
}

// ReadLogEnd returns the end of a stopped member's log. It uses Dir, Member,
// LogStore and Logger of the configuration. It fails if only the machine can tell
// whether a checkpoint has replaced the log, or if an unfinished recovery has.
func ReadLogEnd(c Config) (_ LogEnd, err error) {
	if err := c.complete(); err != nil {
		return LogEnd{}, err
	}
	if !exists(c.Disk, logPath(&c)) { // opening would create it
		return LogEnd{}, fmt.Errorf("raft: the log %s is missing", logPath(&c))
	}
	store, err := openLog(&c)
	if err != nil {
		return LogEnd{}, damaged(err)
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	log := &raftLog{store: store, path: logPath(&c), fail: func(error) {}} // GetLog also returns the error
	snapshots := &snapshotStore{disk: c.Disk, dir: snapshotsPath(&c)}
	end, err := logEnd(log, snapshots)
	if err != nil {
		return end, err
	}
	switch recovery, err := readSnapshot(c.Disk, recoveringPath(&c)); {
	case err != nil:
		return LogEnd{}, fmt.Errorf("%w: %w", ErrRecovering, err)
	case recovery != nil && end.Index >= recovery.Index:
		return LogEnd{}, fmt.Errorf("%w: it has replaced the log; repeat it", ErrRecovering)
	}
	return endAfterInstallation(&c, log, end)
}

// endAfterInstallation corrects the end of a log that a crash has left beside an installed
// checkpoint. The next start deletes that log (installation.resume).
func endAfterInstallation(c *Config, log *raftLog, end LogEnd) (LogEnd, error) {
	first, firstErr := log.FirstIndex()
	last, lastErr := log.LastIndex()
	if err := errors.Join(firstErr, lastErr); err != nil {
		return LogEnd{}, fmt.Errorf("raft: read log %s: %w", log.path, err)
	}
	for _, name := range []string{installingFile, installedFile} {
		checkpoint, err := readSnapshot(c.Disk, filepath.Join(c.Dir, name))
		if err != nil {
			return LogEnd{}, fmt.Errorf("raft: %w", err)
		}
		switch continued, err := continues(log, first, last, checkpoint); {
		case err != nil:
			return LogEnd{}, fmt.Errorf("raft: %w", err)
		case checkpoint == nil, continued:
		case name == installingFile && isSoleVoter(checkpoint.Configuration.Servers, serverID(c.Member)): // of a recovery
		case name == installingFile:
			return LogEnd{}, fmt.Errorf("raft: the member stopped while a checkpoint at term %d, index %d was replacing its log; "+
				"start it, and it completes or discards the installation", checkpoint.Term, checkpoint.Index)
		default:
			return LogEnd{Term: checkpoint.Term, Index: checkpoint.Index}, nil
		}
	}
	return end, nil
}

func logEnd(log *raftLog, snapshots *snapshotStore) (end LogEnd, err error) {
	list, err := snapshots.List()
	if err != nil {
		return end, fmt.Errorf("raft: %w", err)
	}
	for _, m := range list {
		end = LogEnd{Term: m.Term, Index: m.Index}
	}
	last, err := log.LastIndex()
	if err != nil {
		return LogEnd{}, fmt.Errorf("raft: read log %s: %w", log.path, err)
	}
	if last <= end.Index {
		return end, nil
	}
	var l hraft.Log
	if err := log.GetLog(last, &l); err != nil {
		return LogEnd{}, fmt.Errorf("raft: %w", err)
	}
	return LogEnd{Term: l.Term, Index: last}, nil
}
