// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft/logstore"
)

// The directory:
//
//	stable.db          term and vote (vote_store.go)
//	wal/ or log.db     the log, by raft-wal or raft-boltdb (package logstore)
//	*.db.sum           the checksum of a bolt file (package logstore)
//	labels/*.label     the snapshot (snapshot.go)
//	installing         the checkpoint that is being installed (installation.go)
//	installed          the checkpoint after which the log is still empty
//	recovering         an unfinished recovery (recovery.go)
//
// stable.db is created first, so if only the log is there, the vote is lost.
const (
	stableFile   = "stable.db"
	walDir       = "wal"
	boltFile     = "log.db"
	snapshotsDir = "labels"

	installingFile = "installing"
	installedFile  = "installed"
)

func snapshotsPath(c *Config) string { return filepath.Join(c.Dir, snapshotsDir) }

func stablePath(c *Config) string { return filepath.Join(c.Dir, stableFile) }

func logPath(c *Config) string {
	if c.LogStore == logstore.BoltDB {
		return filepath.Join(c.Dir, boltFile)
	}
	return filepath.Join(c.Dir, walDir)
}

// HasFiles reports whether a directory has a vote or a log.
func HasFiles(dir string) bool {
	return slices.ContainsFunc([]string{stableFile, walDir, boltFile}, func(name string) bool {
		return exists(new(logstore.OS), filepath.Join(dir, name))
	})
}

// checkLogKind refuses a directory with the other kind of log: with an empty
// log beside a full one the member would begin again at entry 1.
func checkLogKind(c *Config) error {
	other, kind := filepath.Join(c.Dir, boltFile), logstore.BoltDB
	if c.LogStore == logstore.BoltDB {
		other, kind = filepath.Join(c.Dir, walDir), logstore.WAL
	}
	if !exists(c.Disk, other) {
		return nil
	}
	return fmt.Errorf("raft: %s holds a log of kind %q, but the setting is %q; set it to %q",
		other, kind, c.LogStore, kind)
}

// checkFilesPresent refuses a directory with a missing file. It runs before the
// stores are opened, because that would create the file.
func checkFilesPresent(c *Config, applied uint64) error {
	stable, log := exists(c.Disk, stablePath(c)), exists(c.Disk, logPath(c))
	switch {
	case log && !stable:
		return fmt.Errorf("raft: %s is missing beside the log %s: the member has lost its vote", stablePath(c), logPath(c))
	case !log && applied > 0:
		return fmt.Errorf("raft: the log %s is missing, but the state has applied entry %d", logPath(c), applied)
	}
	return nil
}

// storedState is what the stores contain, for comparison.
type storedState struct {
	term        uint64 // in the vote store
	member      uint64 // in the vote store; 0 if there was no log yet
	first, last uint64 // of the log
	snapshot    uint64 // index of the newest snapshot
	applied     uint64 // by the machine
	votePath    string
	installed   bool // a checkpoint was installed, and the log is empty after it
}

// checkConsistency checks that log, vote, snapshot and machine fit together. It
// also reads every entry after the snapshot, because hraft panics when it finds
// a corrupt one.
func checkConsistency(c *Config, log *Log, stable *VoteStore, snapshots *SnapshotStore, applied uint64) error {
	t := storedState{applied: applied, votePath: stable.path, installed: snapshots.installation.emptyLogExpected}
	var err error
	t.term, err = readNumber(stable, keyTerm)
	if err != nil {
		return fmt.Errorf("raft: read %s: %w", stable.path, err)
	}
	t.member, err = readNumber(stable, keyMember)
	if err != nil {
		return fmt.Errorf("raft: read %s: %w", stable.path, err)
	}
	log.started = t.member != 0 && !t.installed
	list, err := snapshots.List()
	if err != nil {
		return fmt.Errorf("raft: %w", err)
	}
	if len(list) > 0 {
		t.snapshot = list[0].Index
	}
	t.first, err = log.FirstIndex()
	if err == nil {
		t.last, err = log.LastIndex()
	}
	if err != nil {
		return fmt.Errorf("raft: read log %s: %w", log.path, err)
	}
	if err := t.check(c, log.path); err != nil {
		return err
	}
	return logstore.CatchPanic(func() error { return verifyEntries(log, t) }) // raft-wal's decoder may panic
}

// check compares the indexes. Each case would lose data without an error.
func (t *storedState) check(c *Config, logPath string) error {
	fresh := !c.Bootstrap && t.member == 0 && t.snapshot == 0 && t.applied == 0
	switch {
	case t.member != 0 && t.member != c.Member:
		return fmt.Errorf("%w: %s belongs to member %s, not to %s",
			ErrWrongMember, stablePath(c), hexid.Padded(t.member), hexid.Padded(c.Member))
	case t.applied < t.snapshot:
		return fmt.Errorf("raft: the state has applied entry %d, but the snapshot in %s is at entry %d: "+
			"the entries between them are lost",
			t.applied, snapshotsPath(c), t.snapshot)
	case t.applied > max(t.last, t.snapshot):
		return fmt.Errorf("raft: the state has applied entry %d, but the log %s ends at entry %d: "+
			"new entries would not be applied",
			t.applied, logstore.FileOf(logPath, t.last), t.last)
	case t.last > 0 && t.first > t.snapshot+1:
		return fmt.Errorf("raft: the log %s begins at entry %d, but the snapshot in %s is at entry %d: "+
			"the entries between them are lost",
			logPath, t.first, snapshotsPath(c), t.snapshot)
	case t.last == 0 && (t.term > 1 || t.snapshot > 0) && !fresh && !t.installed:
		return fmt.Errorf("raft: the log %s is empty, but this member has been in term %d and its state is at entry %d: "+
			"the log is lost",
			logPath, t.term, t.applied)
	}
	return nil
}

// verifyEntries reads each entry after the snapshot, and counts the log's
// bytes.
func verifyEntries(log *Log, t storedState) error {
	if trailing := min(t.last, t.snapshot); t.first > 0 && t.first <= trailing {
		log.countTrailing(t.first, trailing)
	}
	for index := max(t.first, t.snapshot+1); index <= t.last && t.last > 0; index++ {
		var l hraft.Log
		if err := log.GetLog(index, &l); err != nil {
			return fmt.Errorf("raft: %w", err)
		}
		if l.Term > t.term {
			return fmt.Errorf("raft: entry %d of the log %s is of term %d, but %s knows only term %d: it has lost writes",
				index, log.path, l.Term, t.votePath, t.term)
		}
		log.sizes.add(index, int64(len(l.Data))+EntryOverhead)
	}
	return nil
}

// Bootstrap makes a cluster of this member alone if the directory is empty. A
// crash during the first start leaves term 1 and an empty log, which hraft
// would take for a member that must wait for a leader; so the term is reset
// first.
func (s *Store) Bootstrap(h *hraft.Config, t hraft.Transport, address hraft.ServerAddress) error {
	stable := s.Votes
	term, err := readNumber(stable, keyTerm)
	if err != nil {
		return fmt.Errorf("raft: bootstrap: %w", err)
	}
	last, err := s.Log.LastIndex()
	if err != nil {
		return fmt.Errorf("raft: bootstrap: %w", err)
	}
	if term > 1 || last > 0 || s.Installation.emptyLogExpected {
		return nil
	}
	if err := stable.SetUint64(keyTerm, 0); err != nil {
		return fmt.Errorf("raft: bootstrap: %w", err)
	}
	alone := hraft.Configuration{Servers: []hraft.Server{{ID: h.LocalID, Address: address}}}
	if err := hraft.BootstrapCluster(h, s.Log, stable, s.Snapshots, t, alone); err != nil {
		return fmt.Errorf("raft: bootstrap: %w", err)
	}
	return nil
}

func exists(disk logstore.Disk, path string) bool {
	_, err := disk.Size(path)
	return !errors.Is(err, fs.ErrNotExist)
}
