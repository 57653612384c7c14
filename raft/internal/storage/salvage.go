// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"fmt"
	"path/filepath"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// Salvage is raft.SalvageLog for entries that are not decoded yet.
func Salvage(
	dir string, applied, committed uint64, fn func(l *hraft.Log, follows, committed bool),
) (whole, alone bool) {
	c := &Config{Dir: dir, Disk: new(logstore.OS), LogStore: logstore.WAL}
	if exists(c.Disk, filepath.Join(dir, boltFile)) {
		c.LogStore = logstore.BoltDB
	}
	base := salvageSnapshot(c, committed)
	if IsRecovering(dir) { // it applies entries that were never committed
		committed = 0
	}
	var last Position
	members, follows := len(base.Configuration.Servers), true
	ends := logstore.Salvage(c.LogStore, logPath(c), min(applied+1, base.Index), func(l *hraft.Log) {
		if l.Index <= last.Index || !bytes.Equal(l.Extensions, entryChecksum(l)) {
			return
		}
		if l.Index > max(last.Index, base.Index)+1 {
			members = 0 // a configuration may be missing
		}
		if l.Index > base.Index && l.Type == hraft.LogConfiguration {
			members = len(hraft.DecodeConfiguration(l.Data).Servers)
		}
		replaced := l.Index == base.Index && l.Term != base.Term // by a checkpoint; see Store.Resume
		if replaced || l.Index > applied && (l.Index > max(last.Index, applied)+1 || l.Term < last.Term) {
			follows = false
		}
		last = Position{Index: l.Index, Term: l.Term}
		if known := members == 1 || l.Index <= max(committed, base.Index); l.Index > applied || !known {
			fn(l, follows, known)
		}
	})
	reachesBase := max(last.Index, applied) >= base.Index
	reachesApplied := max(last.Index, base.Index) >= applied
	return ends && follows && reachesBase && reachesApplied, members == 1
}

// salvageSnapshot returns the newest snapshot or installed checkpoint, or zeros. Of corrupt
// snapshot metadata it has only the position, which is in the file's name.
func salvageSnapshot(c *Config, applied uint64) (newest hraft.SnapshotMeta) {
	paths := []string{filepath.Join(c.Dir, installingFile), filepath.Join(c.Dir, installedFile)}
	names, _ := (&SnapshotStore{disk: c.Disk, dir: snapshotsPath(c)}).names(snapshotSuffix) // the log has the terms, too
	for _, name := range names {
		paths = append(paths, filepath.Join(snapshotsPath(c), name))
	}
	for i, path := range paths {
		m, _ := readSnapshot(c.Disk, path) // nil after an error
		if m == nil {
			m = new(hraft.SnapshotMeta)
			_, _ = fmt.Sscanf(filepath.Base(path), "%016x-%016x", &m.Index, &m.Term) // or zeros
		}
		if pending := i == 0 && m.Index > applied; m.Index > newest.Index && !pending {
			newest = *m
		}
	}
	return newest
}
