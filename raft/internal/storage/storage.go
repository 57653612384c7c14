// SPDX-License-Identifier: Apache-2.0

// Package storage keeps a member's raft directory: the log, the term and vote, the
// snapshot metadata, and the progress of an installation or a recovery.
//
//	hraft → GuardedLog → Log → logstore.Store
//	      → VoteStore        → logstore.StableStore
//	      → SnapshotStore    → labels/, or the Installation of a received checkpoint
//
// The invariant: after any crash, [Open] finds every acknowledged entry and every vote,
// or refuses the directory (directory.go). A failed write stops the member, and so does
// a write that raft never makes (log_guard.go).
//
// Package logstore provides the files. Package raft opens a [Store] and passes its parts
// to hashicorp/raft (hraft); package transport checks incoming messages against it.
package storage

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// Config says where and how a member stores its raft state.
type Config struct {
	Dir          string
	Member       uint64
	LogStore     string // logstore.WAL or logstore.BoltDB
	Disk         logstore.Disk
	SegmentBytes int
	Bootstrap    bool // the member founded its cluster, so it cannot know a term without having a log

	Logger        *slog.Logger
	LibraryLogger hclog.Logger // for raft-wal

	// WrapLog injects faults in tests. It may be nil.
	WrapLog func(logstore.Store) logstore.Store
}

// Hooks connect the stores to a running member. Open calls only Fail. The zero value is
// for a stopped member, whose stores hraft does not use.
type Hooks struct {
	// Fail stops the member. The error is returned as well.
	Fail func(error)
	// Applied returns the last applied index.
	Applied func() uint64
	// WritesAsync reports whether commands may be sent before they are fsynced (log_unsynced.go).
	WritesAsync func() bool
	// Wrote is called after each write to the log.
	Wrote func(took time.Duration, bytes int64)
	// OpenCheckpoint takes a checkpoint for another member.
	OpenCheckpoint func() (*hraft.SnapshotMeta, io.ReadCloser, error)
}

// Store is an open raft directory.
type Store struct {
	Log          *Log
	Guarded      *GuardedLog // Log, for hraft
	Votes        *VoteStore
	Snapshots    *SnapshotStore
	Installation *Installation

	config  Config
	fail    func(error)
	closers []io.Closer // oldest first

	voteFiles, logFiles fileStore // nil if a test has replaced the store
}

// Open opens the stores, completes an interrupted installation, and checks that they
// are consistent with each other and with the machine's applied index.
func Open(c Config, applied uint64, h Hooks) (*Store, error) {
	if h.Fail == nil {
		h.Fail = func(error) {}
	}
	if h.Wrote == nil {
		h.Wrote = func(time.Duration, int64) {}
	}
	s := &Store{config: c, fail: h.Fail}
	if err := s.open(applied, h); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Store) open(applied uint64, h Hooks) error {
	c := &s.config
	if err := c.Disk.MkdirAll(c.Dir); err != nil {
		return fmt.Errorf("raft: make directory: %w", err)
	}
	if err := checkLogKind(c); err != nil {
		return err
	}
	if err := checkFilesPresent(c, applied); err != nil {
		return AsCorrupt(err)
	}
	stable, err := openStable(c)
	if err != nil {
		return AsCorrupt(err)
	}
	s.closers = append(s.closers, stable)
	log, err := openLog(c)
	if err != nil {
		return AsCorrupt(err)
	}
	s.closers = append(s.closers, log)
	s.voteFiles, _ = stable.(fileStore)
	s.logFiles, _ = log.(fileStore)
	s.Snapshots, err = openSnapshots(c.Disk, snapshotsPath(c), s.fail)
	if err != nil {
		return err
	}
	// The stores sync their files, but not the files' names. Without those, a power loss
	// could remove a vote or acknowledged entries.
	if err := c.Disk.SyncDir(c.Dir); err != nil {
		return fmt.Errorf("raft: %w", err)
	}
	s.Installation = &Installation{
		disk: c.Disk, intentPath: filepath.Join(c.Dir, installingFile), donePath: filepath.Join(c.Dir, installedFile),
	}
	s.Snapshots.installation, s.Snapshots.openCheckpoint = s.Installation, h.OpenCheckpoint
	s.Votes = &VoteStore{StableStore: stable, path: stablePath(c), fail: s.fail}
	s.Log = &Log{
		store: log, path: logPath(c), fail: s.fail, onWrite: h.Wrote, onFirstWrite: s.noteFirstWrite,
		newest: newestEntries{wake: make(chan struct{}, 1)}, async: h.WritesAsync,
		snapshots: s.Snapshots, logger: c.Logger,
	}
	s.Log.first.reload(log)
	s.Guarded = &GuardedLog{Log: s.Log, applied: h.Applied}
	if err := s.Resume(applied); err != nil {
		return AsCorrupt(fmt.Errorf("raft: %w", err))
	}
	return AsCorrupt(checkConsistency(c, s.Log, s.Votes, s.Snapshots, applied))
}

// noteFirstWrite records that the log has an entry: from now on an empty log is a lost one.
func (s *Store) noteFirstWrite() error {
	err := s.Votes.SetUint64(keyMember, s.config.Member)
	if err == nil {
		err = s.Installation.logStarted()
	}
	if err != nil {
		s.fail(err)
	}
	return err
}

// Wrap replaces the underlying log and vote stores with the results of wrap. It must be
// called before hraft starts.
func (s *Store) Wrap(wrap func(logstore.Store, logstore.StableStore) (logstore.Store, logstore.StableStore)) {
	s.Log.store, s.Votes.StableStore = wrap(s.Log.store.(logstore.Store), s.Votes.StableStore.(logstore.StableStore))
}

// Term returns the stored current term.
func (s *Store) Term() (uint64, error) { return readNumber(s.Votes, keyTerm) }

// Close closes the files in the reverse order of opening.
func (s *Store) Close() error {
	var errs []error
	for _, c := range slices.Backward(s.closers) {
		errs = append(errs, c.Close())
	}
	s.closers = nil
	return errors.Join(errs...)
}
