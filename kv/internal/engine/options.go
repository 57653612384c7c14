// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"runtime"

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

// blockSize is the block size of tables and blob files. Compared with Pebble's default of 4 KiB,
// scans, snapshots and Pebble compactions need half the system calls, and a look-up is as fast.
// Larger blocks would stall a salvage: at each read of a corrupt block Pebble searches it for a
// flipped bit, in a time that grows with the square of its size.
const blockSize = 8 << 10

// indexBlockSize lets a table's whole index fit into one block. With Pebble's
// default of 4 KiB, looking up a previous version read two index levels, and
// loading a million keys took half as long again.
const indexBlockSize = 256 << 10

// L0CompactionFiles is the number of overlapping L0 files at which a compaction
// starts. They contain only keys, so a look-up passes them quickly; half as
// many would double the number of compactions.
const L0CompactionFiles = 4

// maxFileSize limits the size of tables, which otherwise grows with their
// level. A table's Bloom filter is one block, which a look-up reads whole if
// the cache does not have it.
const maxFileSize = 64 << 20

func (d *DB) pebbleOptions(o Options) *pebble.Options {
	table := min(cmp.Or(o.TableBytes, maxFileSize), maxFileSize)
	memtable, cache := cmp.Or(o.MemtableBytes, min(2*table, 32<<20)), cmp.Or(o.CacheBytes, 64<<20)
	d.Filters.maxBytes, d.Filters.keySpace = cache/4, o.KeySpace
	// Pebble subtracts all memtables from the cache, including the one that it keeps for reuse.
	d.Growth.cache, d.Growth.maxBlocks = pebble.NewCache(cache+2*memtable), cache
	d.Growth.resizeBlockCache(0)
	p := &pebble.Options{
		FS:                 d.FS,
		Comparer:           &cockroachkvs.Comparer,
		KeySchema:          cockroachkvs.KeySchema.Name,
		KeySchemas:         sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
		FormatMajorVersion: pebbleFormat,
		DisableWAL:         true, // the raft log is the write-ahead log

		Cache:                       d.Growth.cache,
		MemTableSize:                uint64(memtable),
		MemTableStopWritesThreshold: 3,
		L0CompactionThreshold:       2 * L0CompactionFiles, // Pebble counts each file twice
		L0StopWritesThreshold:       1000,                  // Throttle limits writers instead

		// More than one compaction runs if compactions are behind.
		CompactionConcurrencyRange:  func() (int, int) { return 1, max(1, runtime.GOMAXPROCS(0)/2) },
		DisableAutomaticCompactions: d.Corruption.Salvaging,
		DisableConsistencyCheck:     o.Overlay,
		DisableTableStats:           o.Overlay,
		MaxManifestFileSize:         table / 16, // deletes do not shrink it, and Pebble keeps two
		MaxOpenFiles:                min(cmp.Or(o.OpenFiles, 1000), 1000),
		Logger:                      pebbleLogger{d},
		EventListener:               d.eventListener(int(memtable)),
	}
	// Ingested tables must go into the manifest at once: Pebble would otherwise
	// note them in its write-ahead log, which is off.
	p.Experimental.DisableIngestAsFlushable = func() bool { return true }
	p.Experimental.CompactionScheduler = &d.Scheduler
	p.LBaseMaxBytes = min(4*table, 64<<20)
	p.TargetFileSizes[0] = min(table, 16<<20) // including separated records: otherwise each flush writes a dozen files
	for i := 1; i < len(p.TargetFileSizes); i++ {
		p.TargetFileSizes[i] = min(2*p.TargetFileSizes[i-1], table)
	}
	p.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	// Pebble would keep a table's older versions in memory until it is closed, each block in a
	// buffer of 32 KiB. After a large delete, one compaction took 150 MiB that way.
	p.Experimental.SpanPolicyFunc = func([]byte) (pebble.SpanPolicy, []byte, error) {
		return pebble.SpanPolicy{DisableValueSeparationBySuffix: true}, nil, nil
	}
	p.Experimental.ShortAttributeExtractor = o.Attributes
	p.Experimental.ValueSeparationPolicy = d.valueSeparation(cmp.Or(o.ValueSeparationBytes, 256))
	for i := range p.Levels {
		p.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBitsPerKey)
		p.Levels[i].BlockSize = blockSize
		p.Levels[i].IndexBlockSize = indexBlockSize
	}
	return p
}

func (d *DB) eventListener(memtableBytes int) *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: d.noteBackgroundError,
		// Pebble also returns the error to the reader, which alone knows whether it can give up.
		// Without a listener, Pebble would call Fatalf.
		DataCorruption: func(pebble.DataCorruptionInfo) {},
		FlushBegin:     func(i pebble.FlushInfo) { d.noteFlush(i, memtableBytes) },
		FlushEnd: func(i pebble.FlushInfo) {
			d.log.Debug(fmt.Sprintf("pebble: %s", i))
			if i.Err == nil {
				d.flushedBytes.Store(d.flushingBytes.Load())
			}
			d.noteFilesChanged()
		},
		CompactionBegin: func(pebble.CompactionInfo) { d.Space.Begin() },
		CompactionEnd:   d.noteCompactionEnd,
		BlobFileRewriteBegin: func(i pebble.BlobFileRewriteInfo) {
			d.log.Debug(fmt.Sprintf("pebble: %s", i))
			d.FS.SetRewriting(i.Input.DiskFileNum, true)
			d.Space.Begin()
		},
		BlobFileRewriteEnd: func(i pebble.BlobFileRewriteInfo) {
			d.FS.SetRewriting(i.Input.DiskFileNum, false)
			d.Space.End()
			d.pauseIfTooLarge(i.Err)
			if i.Err != nil && !errors.Is(i.Err, pebble.ErrCancelledCompaction) {
				_ = d.Fail(fmt.Errorf("background: %w", d.nameCorruptBlob(i.Err))) // Pebble would retry immediately and forever
			}
			d.noteFilesChanged()
		},
	}
}

func (d *DB) noteCompactionEnd(i pebble.CompactionInfo) {
	d.log.Debug(fmt.Sprintf("pebble: %s", i))
	d.noteFilesChanged()
	d.Space.End()
	d.pauseIfTooLarge(i.Err)
	if errors.Is(d.nameCorruptBlob(i.Err), ErrCorruptFile) {
		d.Scheduler.backOff()
	}
}

func (d *DB) pauseIfTooLarge(err error) {
	if errors.Is(err, ErrCompactionTooLarge) {
		d.log.Warn("the disk has no space for a Pebble compaction: writes are refused; "+
			"free disk space, or delete keys and compact if the store takes it", "retry", d.Scheduler.Pause())
	}
}

// pebbleLogger forwards Pebble's log messages. Pebble calls Fatalf when it
// cannot continue and expects it not to return; the member stops.
type pebbleLogger struct{ db *DB }

func (l pebbleLogger) Infof(format string, args ...any) {
	l.db.log.Debug(fmt.Sprintf("pebble: "+format, args...))
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.db.log.Warn(fmt.Sprintf("pebble: "+format, args...))
}

func (l pebbleLogger) Fatalf(format string, args ...any) {
	l.db.halt(fatalError{fmt.Sprintf("pebble: "+format, args...), args})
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

// valueSeparation stores records of at least the given size in blob files, each
// sorted by key. Pebble's compactions then rewrite keys and leave records where
// they are, which more than halves the bytes written per put. A range read
// opens as many blob files as overlap; beyond MaxBlobReferenceDepth a
// compaction rewrites the records as well.
func (d *DB) valueSeparation(bytes int) func() pebble.ValueSeparationPolicy {
	return func() pebble.ValueSeparationPolicy {
		garbage := 0.2 // of all records; above it Pebble rewrites the blob files with the most garbage
		if d.Space.Short() {
			garbage = 0.01
		}
		if d.Finding() != nil {
			garbage = 1 // no rewrites: Pebble cannot abandon one that meets a corrupt block, and halts
		}
		return pebble.ValueSeparationPolicy{
			Enabled:               true,
			MinimumSize:           bytes,
			MaxBlobReferenceDepth: 32,
			TargetGarbageRatio:    garbage,
			RewriteMinimumAge:     math.MinInt64, // also files that a wrong clock has dated in the future
		}
	}
}
