// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"fmt"
	"path/filepath"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// recoveringFile exists from before a recovery applies its first entry until
// the new cluster is durable. It contains the first snapshot of that cluster.
const recoveringFile = "recovering"

func recoveringPath(c *Config) string { return filepath.Join(c.Dir, recoveringFile) }

// IsRecovering reports whether a directory is that of an unfinished recovery.
func IsRecovering(dir string) bool {
	return exists(new(logstore.OS), recoveringPath(&Config{Dir: dir}))
}

// Inspect reads the log after the snapshot. It returns the last entry, and the members
// in the newest configuration.
func (s *Store) Inspect() (end Position, servers []hraft.Server, err error) {
	snapshots, err := s.Snapshots.List()
	if err != nil {
		return end, nil, fmt.Errorf("raft: %w", err)
	}
	for _, m := range snapshots {
		end.Index, end.Term, servers = m.Index, m.Term, m.Configuration.Servers
	}
	last, err := s.Log.LastIndex()
	if err != nil {
		return end, nil, fmt.Errorf("raft: %w", err)
	}
	for index := end.Index + 1; index <= last; index++ {
		var l hraft.Log
		if err := s.Log.GetLog(index, &l); err != nil {
			return end, nil, fmt.Errorf("raft: %w", err)
		}
		end.Index, end.Term = index, l.Term
		if l.Type == hraft.LogConfiguration {
			servers = hraft.DecodeConfiguration(l.Data).Servers
		}
	}
	return end, servers, nil
}

// BeginRecovery records the first snapshot of the new cluster. It must precede the first
// entry that the recovery applies, because the machine may flush at any time. Resume
// writes the snapshot once the machine has reached it.
func (s *Store) BeginRecovery(snapshot *hraft.SnapshotMeta) error {
	if err := s.Installation.writeIntent(snapshot); err != nil {
		return fmt.Errorf("raft: %w", err)
	}
	return s.MarkRecovering(snapshot)
}

// MarkRecovering makes FinishRecovery fail until the machine has reached the snapshot.
func (s *Store) MarkRecovering(snapshot *hraft.SnapshotMeta) error {
	path := recoveringPath(&s.config)
	if err := s.config.Disk.WriteFile(path, encodeSnapshot(snapshot)); err != nil {
		return fmt.Errorf("raft: write %s: %w", path, err)
	}
	return nil
}

// FinishRecovery removes recoveringFile if the machine belongs to the new
// cluster. Otherwise the machine may have entries that the old cluster never
// committed, and the member must not return there.
func (s *Store) FinishRecovery(applied uint64) error {
	path := recoveringPath(&s.config)
	snapshot, err := readSnapshot(s.config.Disk, path)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrRecovering, err)
	case snapshot == nil:
		return nil
	case applied < snapshot.Index:
		return fmt.Errorf("%w: the state may contain entries that were never committed", ErrRecovering)
	}
	if err := s.config.Disk.Remove(path); err != nil {
		return fmt.Errorf("raft: remove %s: %w", path, err)
	}
	return nil
}
