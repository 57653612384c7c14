// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/engine"
)

var (
	// ErrCompacted: the revision is compacted.
	ErrCompacted = errors.New("kv: required revision has been compacted")
	// ErrFuture: the revision does not exist yet.
	ErrFuture = errors.New("kv: required revision is a future revision")
	// ErrClosed: the store is closed.
	ErrClosed = engine.ErrClosed
	// ErrFailed: the disk has failed; Options.Fatal got the cause.
	ErrFailed = engine.ErrFailed
	// ErrDamaged: a file of the store is missing or corrupt. Opening the store
	// again fails the same way.
	ErrDamaged = engine.ErrCorrupt
	// ErrFormat: the directory was written by a newer version.
	ErrFormat = engine.ErrFormat
)

// Options configure a [Store].
type Options struct {
	Dir string
	FS  vfs.FS // nil: the operating system's

	CacheBytes           int64 // size to which the block cache may grow, beside two memtables; zero: 64 MiB
	MemtableBytes        int64 // zero: 32 MiB
	TableBytes           int64 // limits tables, and with them the space that a Pebble compaction needs; zero: 64 MiB
	ValueSeparationBytes int   // records of at least this size are stored in blob files; zero: 256
	EventCacheBytes      int   // size to which the cache of recent events may grow; zero: 16 MiB
	RecordCacheBytes     int64 // size to which the cache of records may grow; zero: 64 MiB

	// LargeDeleteBytes is the size from which the deletions of a batch bypass the memtable.
	// Zero means an eighth of a memtable.
	LargeDeleteBytes int

	Space Space // applies until SetSpace is called; Pebble may compact before Open returns

	Logger     *slog.Logger
	Registerer prometheus.Registerer // nil: no metrics

	// Fatal is called once, after the first failed write, or read that is not in the
	// background (see ErrUnreadable). Later writes fail with ErrFailed.
	Fatal func(error)

	// OpenFiles limits the files that the store keeps open. The default and maximum is 1000.
	OpenFiles int

	overlay bool // see Salvage
}

const (
	defaultRecordCacheBytes = 64 << 20
	firstEventCache         = 2 << 20 // see engine.Growth
)

const (
	metaFormat    = "format"
	metaRevision  = "revision"
	metaApplied   = "applied"
	metaCompacted = "compacted" // the compact revision
	metaPrevious  = "previous"  // the previous compact revision
	metaRemoved   = "removed"   // the revision up to which the compactor has deleted old versions
	metaHash      = "hash"      // the checksum that HashKV needs at the compact revision
	metaSaved     = "saved"     // the bytes that compression has saved in all values ever put
	metaReclaim   = "unsettled" // present until Pebble has freed the space of deleted versions
)

// Store is a multi-version store. Its methods may be called concurrently;
// batches come from one goroutine.
type Store struct {
	db          database
	metrics     *metrics
	batchReader *batchReader
	changes     changeLog

	events      *cache.Events
	chunks      cache.Chunks
	recordCache *cache.Records
	rangeCounts *cache.Counts

	largeDeleteBytes int
	arenaBytes       int   // the memory of a batch's lists of deleted keys
	metaError        error // see Salvage

	// Written only by Commit, in this order: data, recordCache, compacted,
	// revision.
	revision  atomic.Int64
	compacted atomic.Int64
	applied   atomic.Uint64
	format    atomic.Int64 // see Batch.Upgrade
	saved     atomic.Int64 // see metaSaved

	durable atomic.Uint64 // written only by Flush

	batchSteps  atomic.Uint64 // see BatchSteps
	searchSteps atomic.Uint64 // the steps of all versionWalks; tests measure the cost of Events by it

	observer atomic.Pointer[func(key []byte, valueBytes int)] // see ObserveVersions; may be nil

	closed  atomic.Bool
	closing chan struct{} // closed by Close, to stop tuning
	tuning  sync.WaitGroup

	mu              sync.Mutex
	revisionChanged chan struct{} // guarded by mu; closed and replaced at every new revision
	waiting         bool          // guarded by mu; somebody waits for revisionChanged

	compactor         *compactor
	previousCompacted int64 // the value of metaPrevious at Open, or at the last restore of a checkpoint
	// newestCompaction may be one that is not committed yet.
	newestCompaction atomic.Pointer[compaction]
}

// Open opens the store in a directory and creates it if it is missing. The
// error names a corrupt file. It is ErrFormat if a newer version wrote the
// directory.
func Open(o Options) (*Store, error) {
	if o.Fatal == nil {
		o.Fatal = func(error) {}
	}
	o.Logger, o.FS = cmp.Or(o.Logger, slog.New(slog.DiscardHandler)), cmp.Or(o.FS, vfs.Default)
	s := &Store{
		revisionChanged: make(chan struct{}),
		closing:         make(chan struct{}),
		recordCache:     cache.NewRecords(cmp.Or(o.RecordCacheBytes, defaultRecordCacheBytes)),
	}
	if err := s.open(o); err != nil {
		return nil, fmt.Errorf("open the store in %s: %w", o.Dir, err)
	}
	s.largeDeleteBytes = cmp.Or(o.LargeDeleteBytes, int(s.db.Options.MemTableSize/8))
	s.arenaBytes = 2 * int(s.db.Options.MemTableSize)
	s.batchReader = newBatchReader(s)
	s.events = cache.NewEvents(cmp.Or(o.EventCacheBytes, 16<<20), s.revision.Load()+1)
	s.rangeCounts = cache.NewCounts(s.events)
	s.metrics = newMetrics(o.Registerer, s)
	if !o.overlay { // no Pebble compaction would end the throttle
		s.tuning.Go(func() { s.db.Tune(s.closing) })
	}
	var left []*compaction
	if s.db.Corruption.Salvaging {
		o.Logger.Warn("salvaging a corrupt store: reads of corrupt blocks fail; "+
			"stop cleatd, and save the data with cleatd salvage",
			"path", s.db.Path(SalvageFile))
	} else if rev := s.Compacted(); rev >= 0 { // it may have been interrupted by a restart
		left = append(left, newCompaction(rev, s.previousCompacted))
		s.newestCompaction.Store(left[0])
	}
	s.compactor = startCompactor(s, left)
	return s, nil
}

// open opens Pebble, reads the revisions, and removes what a crash has left.
func (s *Store) open(o Options) error {
	db, err := engine.Open(engine.Options{
		Dir: o.Dir, FS: o.FS, Logger: o.Logger, Fatal: o.Fatal,
		CacheBytes: o.CacheBytes, MemtableBytes: o.MemtableBytes, TableBytes: o.TableBytes,
		ValueSeparationBytes: o.ValueSeparationBytes, OpenFiles: o.OpenFiles, Margin: o.Space.Margin, Short: o.Space.Short,
		KeySpace: spaceKeys, Attributes: shortAttribute, Steps: &s.batchSteps, Overlay: o.overlay,
		Temporary: []string{restoreDir, ingestDir},
	})
	if err != nil {
		return err
	}
	s.db = database{DB: db}
	s.changes = changeLog{s.source(), &s.compacted}
	if err = s.loadMeta(); o.overlay && errors.Is(err, ErrUnreadable) {
		s.metaError, err = err, nil
		s.revision.Store(1)
	}
	if err == nil {
		err = errors.Join(
			db.FS.RemoveAll(db.Path(restoreDir)),
			db.FS.RemoveAll(db.Path(ingestDir)),
			db.Corruption.RemoveObsolete(),
		)
	}
	if err = cmp.Or(err, db.Halted()); err != nil { // a Pebble compaction may have halted it already
		return errors.Join(err, db.UnlessHalted(db.Close))
	}
	return nil
}

// loadMeta reads revisions and indexes. It writes the format of a new store.
func (s *Store) loadMeta() error {
	have, err := s.metaNumber(metaFormat, 0)
	switch {
	case err != nil:
		return err
	case uint64(have) > newestFormat:
		return fmt.Errorf("%w %d, this version reads up to %d", ErrFormat, uint64(have), newestFormat)
	case have == 0:
		err = s.db.Set(metaKey(metaFormat), encodeNumber(format), pebble.NoSync)
	}
	number := func(name string, missing int64) (n int64) { // it keeps the first error
		if err == nil {
			n, err = s.metaNumber(name, missing)
		}
		return n
	}
	saved, revision, compacted := number(metaSaved, 0), number(metaRevision, 1), number(metaCompacted, -1)
	applied, previous := number(metaApplied, 0), number(metaPrevious, unknownRevision)
	if err != nil {
		return err
	}
	s.format.Store(have)
	s.saved.Store(saved)
	s.previousCompacted = previous
	s.compacted.Store(compacted)
	s.revision.Store(revision)
	s.applied.Store(uint64(applied))
	s.durable.Store(uint64(applied))
	return nil
}

// metaNumber returns the number under a meta key, or missing if there is none.
func (s *Store) metaNumber(name string, missing int64) (int64, error) {
	v, err := s.db.Read(metaKey(name))
	if err != nil || v == nil {
		return missing, err
	}
	n, err := decodeNumber(v)
	return int64(n), err
}

func (s *Store) source() source { return source{db: s.db} }

// Revision returns the current revision; it is 1 in an empty store.
func (s *Store) Revision() int64 { return s.revision.Load() }

// Compacted returns the compact revision, or -1 before the first compaction.
func (s *Store) Compacted() int64 { return s.compacted.Load() }

// AppliedIndex returns the log index of the newest commit.
func (s *Store) AppliedIndex() uint64 { return s.applied.Load() }

// BatchSteps rises while a batch makes progress: with each key that it reads or
// writes, during its commit, and with each write and sync of a flush, for which the
// next commit may have to wait. Readers do not change it.
func (s *Store) BatchSteps() uint64 { return s.batchSteps.Load() }

// ObserveVersions makes batches call observe for each version that they store, before their
// commit. A deletion has no value. observe must not keep the key; nil removes it.
func (s *Store) ObserveVersions(observe func(key []byte, valueBytes int)) {
	if observe == nil {
		s.observer.Store(nil)
		return
	}
	s.observer.Store(&observe)
}

// Wait returns when Revision is at least rev, or with ctx's error.
func (s *Store) Wait(ctx context.Context, rev int64) error {
	for {
		changed := s.nextRevision()
		if s.Revision() >= rev {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// awaitCompactRevision returns when the revision has reached the compact revision, which
// a commit and an installation publish first.
func (s *Store) awaitCompactRevision() error {
	for {
		changed := s.nextRevision()
		if s.Compacted() <= s.Revision() {
			return nil
		}
		select {
		case <-changed:
		case <-s.db.Failed():
			return s.db.Err()
		}
	}
}

// nextRevision returns a channel that is closed when the revision changes.
func (s *Store) nextRevision() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = true
	return s.revisionChanged
}

func (s *Store) wakeWaiters() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting {
		close(s.revisionChanged)
		s.revisionChanged = make(chan struct{})
		s.waiting = false
	}
}

// Close flushes and closes the store. Nobody may use it afterwards. A second
// call returns ErrClosed. If a failure has blocked Pebble, Close returns ErrFailed
// with the cause, and the directory stays locked until the process exits.
func (s *Store) Close() error {
	if s.closed.Swap(true) {
		return ErrClosed
	}
	return s.db.UnlessHalted(s.close)
}

func (s *Store) close() error {
	s.compactor.stop()
	close(s.closing)
	s.tuning.Wait()
	err := s.Flush()
	if errors.Is(err, ErrFailed) {
		err = nil // Fatal has reported it
	}
	if err := s.db.Halted(); err != nil {
		return err
	}
	return errors.Join(err, s.db.Close())
}
