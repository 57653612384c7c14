// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// ErrOldCheckpoint: a checkpoint is older than the store.
var ErrOldCheckpoint = errors.New("kv: the checkpoint is older than the store")

const (
	// restoreDir is the directory below the store's own in which a restore
	// builds its tables.
	restoreDir = "restore"
	// restoreTableBytes is the size of those tables.
	restoreTableBytes = 64 << 20
)

// PreparedRestore is a checkpoint that is ready to replace the store's content.
type PreparedRestore struct {
	store  *Store
	tables *tableBuilder
}

// PrepareRestore reads a checkpoint written by [Checkpoint.WriteTo] and builds
// tables from it. The store does not change before [PreparedRestore.Install].
// The caller closes the result. There can be only one: the next call deletes
// the tables of the last. If visitTable is not nil, it is called with each key
// of the side tables, and its error is returned; the slices are valid only
// during the call.
//
// The error is ErrDamagedCheckpoint, ErrFormat for a checkpoint of a newer
// version, or ErrOldCheckpoint if the store is newer.
func (s *Store) PrepareRestore(
	from io.Reader, visitTable func(table byte, key, value []byte) error,
) (_ *PreparedRestore, err error) {
	if err := s.db.Err(); err != nil {
		return nil, err
	}
	dir := s.db.Path(restoreDir)
	w := s.db.NewTableWriter(dir, vfs.WriteCategoryUnspecified, restoreTableBytes)
	tables := &tableBuilder{TableWriter: w, visitTable: visitTable, numbers: map[string]uint64{}}
	p := &PreparedRestore{store: s, tables: tables}
	if err := errors.Join(p.Close(), s.db.FS.MkdirAll(dir, 0o700)); err != nil {
		return nil, fmt.Errorf("kv: prepare: %w", err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.Close())
		}
	}()
	start := time.Now()
	err = readCheckpoint(from, p.tables.add)
	if closed := p.tables.Close(); err == nil {
		err = closed
	}
	if err == nil {
		err = p.validate()
	}
	if err != nil {
		return nil, err
	}
	s.metrics.restored.Observe(time.Since(start).Seconds())
	return p, nil
}

// Index returns the applied index of the checkpoint.
func (p *PreparedRestore) Index() uint64 { return p.tables.numbers[metaApplied] }

// Close deletes the tables if they were not installed.
func (p *PreparedRestore) Close() error { return p.store.db.FS.RemoveAll(p.store.db.Path(restoreDir)) }

func (p *PreparedRestore) validate() error {
	switch f, known := p.tables.numbers[metaFormat]; {
	case !known:
		return fmt.Errorf("%w: it has no format", ErrDamagedCheckpoint)
	case f > newestFormat:
		return fmt.Errorf("%w %d of a checkpoint, this version reads up to %d", ErrFormat, f, newestFormat)
	}
	if have := p.store.AppliedIndex(); p.Index() < have {
		return fmt.Errorf("%w: it is at index %d, the store at %d", ErrOldCheckpoint, p.Index(), have)
	}
	return nil
}

// Install replaces the store's content by the checkpoint, atomically even if
// the process crashes. The new content is durable when Install returns nil.
// Reads that are running finish on the old content, and waiters for a revision
// are woken. No batch may be open, and nobody may write meanwhile.
//
// The error is ErrOldCheckpoint if the store has advanced since PrepareRestore;
// the store is then unchanged. Any other error is a disk failure.
func (p *PreparedRestore) Install() error {
	if err := p.validate(); err != nil {
		return err
	}
	s := p.store
	if err := s.db.Err(); err != nil {
		return err
	}
	s.metrics.installing.Set(1)
	defer s.metrics.installing.Set(0)
	left := s.compactor.stop()
	newest := newCompaction(int64(p.tables.numbers[metaCompacted]), unknownRevision)
	if _, compacted := p.tables.numbers[metaCompacted]; compacted {
		s.newestCompaction.Store(newest) // its hash may be missing in the new content
		s.compacted.Store(newest.rev)    // first, so that readers below it fail instead of missing versions
		left = append(left, newest)
	}
	if err := p.tables.Replace(); err != nil {
		return s.db.Fail(fmt.Errorf("restore: %w", err))
	}
	s.recordCache.Reset() // readers of the new revision must not find old versions
	if err := s.loadMeta(); err != nil {
		return s.db.Fail(fmt.Errorf("restore: %w", err))
	}
	s.resetEvents(s.revision.Load() + 1)
	newest.previous = s.previousCompacted
	s.compactor = startCompactor(s, left)
	s.wakeWaiters()
	return nil
}

// tableBuilder checks the pairs of a checkpoint, and writes them into tables.
type tableBuilder struct {
	*engine.TableWriter
	visitTable func(table byte, key, value []byte) error // may be nil
	numbers    map[string]uint64                         // the values of the numeric meta keys
	last       []byte                                    // the last key that was added
}

func (b *tableBuilder) add(key, value []byte) error {
	if len(key) < 2 || b.last != nil && cockroachkvs.Compare(b.last, key) >= 0 {
		return fmt.Errorf("%w: keys out of order", ErrDamagedCheckpoint)
	}
	b.last = append(b.last[:0], key...)
	switch {
	case key[0] == spaceTables && b.visitTable != nil && len(key) > 2:
		if err := b.visitTable(key[1], key[2:len(key)-1], value); err != nil {
			return err
		}
	case key[0] == spaceMeta:
		for _, name := range []string{metaFormat, metaRevision, metaApplied, metaCompacted, metaRemoved} {
			if string(key) != string(metaKey(name)) {
				continue
			}
			n, err := decodeNumber(value)
			if err != nil {
				return fmt.Errorf("%w: %w", ErrDamagedCheckpoint, err)
			}
			b.numbers[name] = n
		}
	}
	return b.Add(key, value, false)
}
