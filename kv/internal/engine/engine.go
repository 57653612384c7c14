// SPDX-License-Identifier: Apache-2.0

// Package engine runs Pebble for package kv. It configures Pebble, follows its background
// work, and turns its errors into one failure of the store. It knows nothing of revisions
// or records.
//
//	kv → DB → Pebble → FS → disk
//	     ├ Scheduler     starts Pebble compactions, and pauses them on a full disk
//	     ├ Throttle      slows writers down while those are behind
//	     ├ BloomFilters  decides whether look-ups read the filters of the last level
//	     ├ Growth        sizes the caches by the size of the store
//	     └ TableWriter   writes tables that bypass the memtable
//
// The invariant: after the first error of the disk, except in a background read, Options.Fatal
// is called once and [DB.Err] returns that error. Where Pebble would panic, its goroutine is
// blocked forever instead; the database is then halted, and cannot be closed.
//
// corruption.go recognizes a corrupt store, and fs.go has the file system on which Pebble runs.
package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Options configure a [DB]. kv.Options documents the sizes and their defaults.
type Options struct {
	Dir    string
	FS     vfs.FS
	Logger *slog.Logger
	Fatal  func(error) // called once, at the first failure

	CacheBytes, MemtableBytes, TableBytes int64
	ValueSeparationBytes, OpenFiles       int

	Margin int64 // see SpaceGuard.Set
	Short  bool

	Temporary []string // directories below Dir, which Open deletes first if the disk is nearly full

	Overlay bool // FS is a Overlay: tables may be missing, and are read only on demand

	KeySpace   byte                           // the first byte of the keys that are looked up one by one
	Attributes pebble.ShortAttributeExtractor // for the values in blob files
	Steps      *atomic.Uint64                 // raised with each write and sync that a commit may wait for
}

// DB is an open Pebble database. Its methods may be called concurrently. Pebble's own
// methods do not report their errors to Fatal; the caller passes those to Fail, ReadFailed or
// BackgroundReadFailed.
type DB struct {
	*pebble.DB
	Options    *pebble.Options
	FS         *FS
	Space      *SpaceGuard
	Corruption *CorruptionNote
	Scheduler  Scheduler
	Throttle   Throttle
	Filters    BloomFilters
	Growth     Growth

	dir          string
	log          *slog.Logger
	filesChanged chan struct{} // capacity 1; has a token for Tune after Pebble has added or replaced files

	// These count the bytes of all batches that are committed, that the running flush covers, and that
	// are flushed. Pebble's flush events write the last two, one flush at a time.
	committedBytes, flushingBytes, flushedBytes atomic.Int64
	// requestedBytes is the value of committedBytes when makeRoom requested a flush. It is zero once
	// that flush has begun.
	requestedBytes atomic.Int64

	lastSize       atomic.Pointer[diskSize]
	memtableFilled atomic.Int64 // see MemtableFilled; in Unix nanoseconds

	fatal   func(error)
	failure atomic.Pointer[error]
	failed  chan struct{} // closed by Fail
	halted  chan struct{} // closed after a failure: Pebble is blocked or still in use, and cannot be closed
	halting sync.Once
	closing atomic.Bool

	finding     atomic.Pointer[error] // see Finding
	failedReads atomic.Uint64

	// installing is held while TableWriter.Replace replaces the content: an iterator created
	// meanwhile would see neither the old nor the new content. See also TableWriter.Ingest.
	installing sync.RWMutex
}

// Open checks the files in a directory and opens them, or creates a database.
func Open(o Options) (_ *DB, err error) {
	d := &DB{
		Space: NewSpaceGuard(o.FS, o.Dir, o.Margin, o.Short), Corruption: NewCorruptionNote(o.FS, o.Dir),
		dir: o.Dir, log: o.Logger, filesChanged: make(chan struct{}, 1),
		fatal: o.Fatal, failed: make(chan struct{}), halted: make(chan struct{}),
	}
	d.FS = WrapFS(d.Space, o.Steps, d.halt)
	o.FS = d.FS
	if err := cmp.Or(CheckFiles(o.FS, o.Dir), d.Corruption.Check()); err != nil {
		return nil, MarkCorrupt(err)
	}
	d.DB, err = d.openPebble(o)
	if err != nil {
		return nil, err
	}
	return d, nil
}

// openPebble opens the database. If Pebble calls Fatalf meanwhile, its
// goroutine stays blocked.
func (d *DB) openPebble(o Options) (*pebble.DB, error) {
	type result struct {
		db  *pebble.DB
		err error
	}
	opened := make(chan result, 1)
	go func() {
		d.Options = d.pebbleOptions(o)
		defer d.Options.Cache.Unref() // an open Pebble has its own reference
		d.Options.EnsureDefaults()
		if err := RemoveOrphans(o.Dir, d.Options, o.Temporary); err != nil {
			d.log.Warn("cannot delete unused files of the store before opening it", "cause", err)
		}
		release := d.Scheduler.holdWhileOpening()
		db, err := pebble.Open(o.Dir, d.Options)
		if err == nil {
			err = d.closeUnlessComplete(db)
		}
		if err == nil {
			release()
		}
		opened <- result{db, err}
	}()
	select {
	case r := <-opened:
		return r.db, MarkCorrupt(withFileNames(o, r.err))
	case <-d.failed:
		return nil, d.Err()
	}
}

// closeUnlessComplete fails if a blob file is missing. Pebble checks only its tables when it
// opens, and panics at the first read of a blob file that it has not seen then. No compaction
// may have started.
func (d *DB) closeUnlessComplete(db *pebble.DB) error {
	for blob := range db.DebugCurrentVersion().BlobFiles.All() {
		path := d.Path(blob.Physical.FileNum.String() + ".blob")
		_, err := d.FS.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			err = MissingFile(path)
		}
		if err != nil {
			return errors.Join(err, db.Close())
		}
	}
	return nil
}

// withFileNames adds the names of the files that Pebble reads first, because
// its errors do not name them.
func withFileNames(o Options, err error) error {
	if err == nil {
		return nil
	}
	desc, peekErr := pebble.Peek(o.Dir, o.FS)
	if peekErr != nil || !desc.Exists {
		return err
	}
	return fmt.Errorf("with %s and %s: %w", o.FS.PathBase(desc.ManifestFilename), o.FS.PathBase(desc.OptionsFilename), err)
}

// Path returns the path of a name in the database's directory.
func (d *DB) Path(name string) string { return d.FS.PathJoin(d.dir, name) }

// NewReadIter returns an iterator over the committed data. Unlike Pebble's NewIter, it may be
// called while the content is being replaced.
func (d *DB) NewReadIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	d.installing.RLock()
	defer d.installing.RUnlock()
	return d.NewIter(o)
}

// Read returns a copy of a value, nil if the key is missing.
func (d *DB) Read(key []byte) ([]byte, error) { return d.read(key, d.ReadFailed) }

// ReadInBackground is Read for a reader that can give up: see BackgroundReadFailed.
func (d *DB) ReadInBackground(key []byte) ([]byte, error) { return d.read(key, d.BackgroundReadFailed) }

func (d *DB) read(key []byte, failed func(error) error) ([]byte, error) {
	d.installing.RLock()
	v, closer, err := d.Get(key)
	d.installing.RUnlock()
	return copyValue(v, closer, err, failed)
}

// CopyValue copies the result of Pebble's Get; it is nil for a missing key. Pebble
// returns an empty value if it could not read it; only closer has the error.
func (d *DB) CopyValue(v []byte, closer io.Closer, err error) ([]byte, error) {
	return copyValue(v, closer, err, d.ReadFailed)
}

func copyValue(v []byte, closer io.Closer, err error, failed func(error) error) ([]byte, error) {
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err == nil {
		v = append(make([]byte, 0, len(v)), v...)
		err = closer.Close()
	}
	if err != nil {
		return nil, failed(err)
	}
	return v, nil
}

// noteFilesChanged does not block, because Pebble calls it with locks held.
func (d *DB) noteFilesChanged() {
	select {
	case d.filesChanged <- struct{}{}:
	default:
	}
}

// statisticsDelay is the time after which Tune looks again for the statistics of files that
// Pebble has not loaded yet.
const statisticsDelay = 200 * time.Millisecond

// Tune adapts the throttle, the caches and the use of Bloom filters whenever Pebble has changed its files.
// It returns when stop is closed.
func (d *DB) Tune(stop <-chan struct{}) {
	for {
		d.Throttle.update(d.DB)
		d.failIfCompactionsAreStuck()
		var again <-chan time.Time
		if !d.followTables() {
			again = time.After(statisticsDelay)
		}
		select {
		case <-d.filesChanged:
		case <-again:
		case <-stop:
			return
		}
	}
}

// followTables passes the tables' statistics on. It returns false if it has to be called again
// soon, because Pebble loads those of a file some time after it has added the file.
func (d *DB) followTables() (complete bool) {
	levels, err := d.SSTables()
	if err != nil {
		return false // a file is being replaced
	}
	complete = true
	var entries, bytes uint64
	for _, t := range slices.Concat(levels...) {
		complete = complete && t.TableStats.NumEntries > 0
		entries, bytes = entries+t.TableStats.NumEntries, bytes+t.Size
	}
	d.Filters.update(levels[len(levels)-1])
	m := d.Metrics()
	d.Growth.update(entries, bytes+m.BlobFiles.LiveSize, complete)
	d.Growth.resizeBlockCache(int64(m.MemTable.Size + m.MemTable.ZombieSize))
	return complete
}
