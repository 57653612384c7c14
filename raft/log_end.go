// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"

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

// LogEnd returns the end of this member's log. It reads from the disk, and may
// fail while a leader truncates the log.
func (n *Node) LogEnd() (LogEnd, error) { return logEnd(n.log, n.snapshots) }

// LastIndexOf asks another member for the last index of its log. It needs no
// leader, and members of all versions respond.
func (n *Node) LastIndexOf(ctx context.Context, member uint64) (uint64, error) {
	return n.callNumber(ctx, member, callLastIndex, nil)
}

// ReadLogEnd returns the end of a stopped member's log. It uses Dir, Member,
// LogStore and Logger of the configuration.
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
	return logEnd(log, &snapshotStore{disk: c.Disk, dir: snapshotsPath(&c)})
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
