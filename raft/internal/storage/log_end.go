// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/hexid"
)

// LogEnd returns the last entry of the log, or the snapshot if the log is empty. applied
// returns the machine's applied index.
func (s *Store) LogEnd(applied func() uint64) (Position, error) {
	if checkpoint := s.Installation.Replacing(); checkpoint != nil && applied() >= checkpoint.Index {
		return Position{Term: checkpoint.Term, Index: checkpoint.Index}, nil
	}
	if last := s.Log.newest.last(); last.Index > s.Snapshots.Newest().Index {
		return Position{Term: last.Term, Index: last.Index}, nil
	}
	return logEnd(s.Log, s.Snapshots)
}

// ReadLogEnd returns the end of a stopped member's log. It fails if only the machine can
// tell whether a checkpoint has replaced the log, or if an unfinished recovery has.
func ReadLogEnd(c Config) (_ Position, err error) {
	if !exists(c.Disk, logPath(&c)) { // opening would create it
		return Position{}, fmt.Errorf("raft: the log %s is missing", logPath(&c))
	}
	store, err := openLog(&c)
	if err != nil {
		return Position{}, AsCorrupt(err)
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	log := &Log{store: store, path: logPath(&c), fail: func(error) {}} // GetLog also returns the error
	snapshots := &SnapshotStore{disk: c.Disk, dir: snapshotsPath(&c)}
	end, err := logEnd(log, snapshots)
	if err != nil {
		return end, err
	}
	switch recovery, err := readSnapshot(c.Disk, recoveringPath(&c)); {
	case err != nil:
		return Position{}, fmt.Errorf("%w: %w", ErrRecovering, err)
	case recovery != nil && end.Index >= recovery.Index:
		return Position{}, fmt.Errorf("%w: it has replaced the log; repeat it", ErrRecovering)
	}
	return endAfterInstallation(&c, log, end)
}

// endAfterInstallation corrects the end of a log that a crash has left beside an installed
// checkpoint. The next start deletes that log (Store.Resume).
func endAfterInstallation(c *Config, log *Log, end Position) (Position, error) {
	first, firstErr := log.FirstIndex()
	last, lastErr := log.LastIndex()
	if err := errors.Join(firstErr, lastErr); err != nil {
		return Position{}, fmt.Errorf("raft: read log %s: %w", log.path, err)
	}
	for _, name := range []string{installingFile, installedFile} {
		checkpoint, err := readSnapshot(c.Disk, filepath.Join(c.Dir, name))
		if err != nil {
			return Position{}, fmt.Errorf("raft: %w", err)
		}
		self := hraft.ServerID(hexid.Padded(c.Member))
		switch continued, err := continues(log, first, last, checkpoint); {
		case err != nil:
			return Position{}, fmt.Errorf("raft: %w", err)
		case checkpoint == nil, continued:
		case name == installingFile && IsSoleVoter(checkpoint.Configuration.Servers, self): // of a recovery
		case name == installingFile:
			return Position{}, fmt.Errorf(
				"raft: the member stopped while a checkpoint at term %d, index %d was replacing its log; "+
					"start it, and it completes or discards the installation", checkpoint.Term, checkpoint.Index)
		default:
			return Position{Term: checkpoint.Term, Index: checkpoint.Index}, nil
		}
	}
	return end, nil
}

func logEnd(log *Log, snapshots *SnapshotStore) (end Position, err error) {
	list, err := snapshots.List()
	if err != nil {
		return end, fmt.Errorf("raft: %w", err)
	}
	for _, m := range list {
		end = Position{Term: m.Term, Index: m.Index}
	}
	last, err := log.LastIndex()
	if err != nil {
		return Position{}, fmt.Errorf("raft: read log %s: %w", log.path, err)
	}
	if last <= end.Index {
		return end, nil
	}
	var l hraft.Log
	if err := log.GetLog(last, &l); err != nil {
		return Position{}, fmt.Errorf("raft: %w", err)
	}
	return Position{Term: l.Term, Index: last}, nil
}

// IsSoleVoter reports whether id is the only voter among servers.
func IsSoleVoter(servers []hraft.Server, id hraft.ServerID) bool {
	self := func(s hraft.Server) bool { return s.Suffrage == hraft.Voter && s.ID == id }
	other := func(s hraft.Server) bool { return s.Suffrage == hraft.Voter && s.ID != id }
	return slices.ContainsFunc(servers, self) && !slices.ContainsFunc(servers, other)
}
