// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// pebbleFormat is the format of Pebble's files. It is fixed here so that an
// update of the library never changes it: Pebble converts the files when it opens
// them, and no older version can read them then. A newer format must wait until
// the cluster's format rises.
const pebbleFormat = pebble.FormatValueSeparation

// indexBlockSize lets a table's whole index fit into one block. With Pebble's
// default of 4 KiB, looking up a previous version read two index levels, and
// loading a million keys took half as long again.
const indexBlockSize = 256 << 10

// l0CompactionFiles is the number of overlapping L0 files at which a compaction
// starts. They contain only keys, so a look-up passes them quickly; half as
// many would double the number of compactions.
const l0CompactionFiles = 4

// maxFileSize limits the size of tables, which otherwise grows with their
// level. A table's Bloom filter is one block, which a look-up reads whole if
// the cache does not have it.
const maxFileSize = 64 << 20

func (s *Store) pebbleOptions(o Options) *pebble.Options {
	table := min(cmp.Or(o.TableBytes, maxFileSize), maxFileSize)
	memtable, cache := cmp.Or(o.MemtableBytes, min(2*table, 32<<20)), cmp.Or(o.CacheBytes, defaultCacheBytes)
	s.filters.maxBytes = cache / 4
	p := &pebble.Options{
		FS:                          o.FS,
		Comparer:                    &cockroachkvs.Comparer,
		KeySchema:                   cockroachkvs.KeySchema.Name,
		KeySchemas:                  sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
		FormatMajorVersion:          pebbleFormat,
		DisableWAL:                  true,             // the raft log is the write-ahead log
		CacheSize:                   cache + memtable, // Pebble subtracts the memtable from the cache
		MemTableSize:                uint64(memtable),
		MemTableStopWritesThreshold: 4,
		L0CompactionThreshold:       2 * l0CompactionFiles,                                           // Pebble counts each file twice
		L0StopWritesThreshold:       1000,                                                            // throttle limits writers instead
		CompactionConcurrencyRange:  func() (int, int) { return 1, max(1, runtime.GOMAXPROCS(0)/2) }, // more than one if compactions are behind
		DisableAutomaticCompactions: s.corruption.salvaging,
		MaxManifestFileSize:         table / 16, // deletes do not shrink it, and Pebble keeps two
		MaxOpenFiles:                min(cmp.Or(o.OpenFiles, 1000), 1000),
		Logger:                      pebbleLogger{s},
		EventListener: &pebble.EventListener{
			BackgroundError: s.noteBackgroundError,
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				_ = s.failRead(asCorruptFile(fmt.Errorf("corrupt file %s: %w", i.Path, i.Details)))
			},
			FlushBegin: func(i pebble.FlushInfo) { s.noteFlush(i, int(memtable)) },
			FlushEnd: func(i pebble.FlushInfo) {
				s.log.Debug(fmt.Sprintf("pebble: %s", i))
				if i.Err == nil {
					s.flushedBytes.Store(s.flushingBytes.Load())
				}
				s.batchReader.invalidate()
			},
			CompactionBegin: func(pebble.CompactionInfo) { s.space.begin() },
			CompactionEnd:   s.noteCompactionEnd,
			BlobFileRewriteBegin: func(i pebble.BlobFileRewriteInfo) {
				s.log.Debug(fmt.Sprintf("pebble: %s", i))
				s.blobFS.setRewriting(i.Input.DiskFileNum, true)
				s.space.begin()
			},
			BlobFileRewriteEnd: func(i pebble.BlobFileRewriteInfo) {
				s.blobFS.setRewriting(i.Input.DiskFileNum, false)
				s.space.end()
				s.pauseIfTooLarge(i.Err)
				if i.Err != nil && !errors.Is(i.Err, pebble.ErrCancelledCompaction) {
					_ = s.fail(fmt.Errorf("background: %w", s.nameDamagedBlob(i.Err))) // Pebble would retry immediately and forever
				}
				s.batchReader.invalidate()
			},
		},
	}
	// Ingested tables must go into the manifest at once: Pebble would otherwise
	// note them in its write-ahead log, which is off.
	p.Experimental.DisableIngestAsFlushable = func() bool { return true }
	p.Experimental.CompactionScheduler = &s.scheduler
	p.LBaseMaxBytes = min(4*table, 64<<20)
	p.TargetFileSizes[0] = min(table, 16<<20) // including separated records: otherwise each flush writes a dozen files
	for i := 1; i < len(p.TargetFileSizes); i++ {
		p.TargetFileSizes[i] = min(2*p.TargetFileSizes[i-1], table)
	}
	p.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	p.Experimental.ShortAttributeExtractor = shortAttribute
	p.Experimental.ValueSeparationPolicy = s.valueSeparation(cmp.Or(o.ValueSeparationBytes, 256))
	for i := range p.Levels {
		p.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBitsPerKey)
		p.Levels[i].IndexBlockSize = indexBlockSize
	}
	return p
}

// corruptionBackoff slows down Pebble, which reads the statistics of a corrupt table
// again at once, for as long as the store is open.
const corruptionBackoff = 50 * time.Millisecond

func (s *Store) noteBackgroundError(err error) {
	_ = s.failRead(fmt.Errorf("background: %w", s.nameDamagedBlob(err)))
	if pebble.IsCorruptionError(err) {
		time.Sleep(corruptionBackoff)
	}
}

func (s *Store) noteCompactionEnd(i pebble.CompactionInfo) {
	s.log.Debug(fmt.Sprintf("pebble: %s", i))
	s.batchReader.invalidate()
	s.space.end()
	s.pauseIfTooLarge(i.Err)
}

func (s *Store) pauseIfTooLarge(err error) {
	if errors.Is(err, errCompactionTooLarge) {
		s.log.Warn("the disk has no space for a Pebble compaction; free disk space, or delete keys and compact if the store takes it", "retry", s.scheduler.pause())
	}
}

// pebbleLogger forwards Pebble's log messages. Pebble calls Fatalf when it
// cannot continue and expects it not to return; the member stops.
type pebbleLogger struct{ store *Store }

func (l pebbleLogger) Infof(format string, args ...any) {
	l.store.log.Debug(fmt.Sprintf("pebble: "+format, args...))
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.store.log.Warn(fmt.Sprintf("pebble: "+format, args...))
}

func (l pebbleLogger) Fatalf(format string, args ...any) {
	l.store.halt(fatalError{fmt.Sprintf("pebble: "+format, args...), args})
}

// fatalError is the reason for Pebble's Fatalf. Pebble formats the cause with
// %v as often as with %w, so Unwrap looks for it among the arguments.
type fatalError struct {
	text string
	args []any
}

func (f fatalError) Error() string { return f.text }

func (f fatalError) Unwrap() []error {
	var causes []error
	for _, v := range f.args {
		if err, ok := v.(error); ok {
			causes = append(causes, err)
		}
	}
	return causes
}

// openPebble opens the database. If Pebble calls Fatalf meanwhile, its
// goroutine stays blocked.
func (s *Store) openPebble(o Options) (*pebble.DB, error) {
	type result struct {
		db  *pebble.DB
		err error
	}
	opened := make(chan result, 1)
	go func() {
		s.options = s.pebbleOptions(o)
		s.options.EnsureDefaults()
		if err := s.removeOrphans(); err != nil {
			s.log.Warn("cannot delete unused files of the store before opening it", "cause", err)
		}
		s.options.Cache = pebble.NewCache(s.options.CacheSize)
		defer s.options.Cache.Unref() // Pebble has a reference of its own
		s.blockCache.reserve(s.options.Cache, o.CacheBytes)
		release := s.scheduler.holdWhileOpening()
		db, err := pebble.Open(o.Dir, s.options)
		if err == nil {
			release()
		}
		opened <- result{db, err}
	}()
	select {
	case r := <-opened:
		return r.db, asDamaged(withFileNames(o, r.err))
	case <-s.failed:
		return nil, s.err()
	}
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

// bloomFilters decides whether look-ups use the Bloom filters of L6, which
// holds nearly all keys. With them, looking up a new key reads no data block.
// But a file's filter is a single block: if the cache cannot hold all filters,
// most look-ups would read one from disk, which costs ten times what it saves.
type bloomFilters struct {
	maxBytes int64 // of filters that the cache may hold
	tooLarge atomic.Bool
}

const filterBitsPerKey = 10

// update is called after files were added or removed. It returns false if it
// has to be called again soon, because Pebble loads a file's statistics some time
// after it has added the file.
func (f *bloomFilters) update(db *pebble.DB) (complete bool) {
	levels, err := db.SSTables()
	if err != nil {
		return false // a file is being replaced
	}
	complete = true
	bytes := uint64(0)
	for _, t := range levels[len(levels)-1] {
		if t.Smallest.UserKey[0] == spaceKeys {
			complete = complete && t.TableStats.NumEntries > 0
			bytes += t.TableStats.NumEntries * filterBitsPerKey / 8
		}
	}
	f.tooLarge.Store(int64(bytes) > f.maxBytes)
	return complete
}

// useful reports whether the cache can hold the filters.
func (f *bloomFilters) useful() bool { return !f.tooLarge.Load() }
