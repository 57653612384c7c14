// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"bufio"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// tableSyncBytes are written to the disk at a time. A whole table at once
	// would delay everybody else's writes.
	tableSyncBytes = 512 << 10
	// tableWriteBytes is the size of the write buffer. With Pebble's own buffer, each block costs a
	// system call.
	tableWriteBytes = 256 << 10
)

// TableWriter writes sorted keys into tables that Pebble can ingest.
type TableWriter struct {
	TableBytes uint64 // the size at which the next table begins

	db       *DB
	dir      string
	category vfs.DiskWriteCategory

	paths []string
	table *sstable.Writer
}

// NewTableWriter returns a writer of tables in a directory, which the caller creates and removes.
func (d *DB) NewTableWriter(dir string, category vfs.DiskWriteCategory, tableBytes uint64) *TableWriter {
	return &TableWriter{db: d, dir: dir, category: category, TableBytes: tableBytes}
}

// Add sets or deletes a key that sorts after the last one.
func (w *TableWriter) Add(key, value []byte, deletes bool) error {
	if w.table != nil && w.table.Raw().EstimatedSize() > w.TableBytes {
		if err := w.Close(); err != nil {
			return err
		}
	}
	if w.table == nil {
		if err := w.open(); err != nil {
			return err
		}
	}
	if deletes {
		return w.table.Delete(key)
	}
	return w.table.Set(key, value)
}

// DeleteRange adds a range deletion to the table of the last key.
func (w *TableWriter) DeleteRange(start, end []byte) error { return w.table.DeleteRange(start, end) }

func (w *TableWriter) open() error {
	path := w.db.FS.PathJoin(w.dir, fmt.Sprintf("%06d.sst", len(w.paths)))
	f, err := w.db.FS.Create(path, w.category)
	if err != nil {
		return fmt.Errorf("kv: write a table: %w", err)
	}
	w.paths = append(w.paths, path)
	syncing := vfs.NewSyncingFile(f, vfs.SyncingFileOptions{BytesPerSync: tableSyncBytes})
	options := w.db.Options.MakeWriterOptions(0, w.db.TableFormat()) // those of the last level would hide deletions
	// Pebble would keep the older versions of all keys in memory until the table is closed.
	options.DisableValueBlocks = true
	w.table = sstable.NewWriter(tableFile{bufio.NewWriterSize(syncing, tableWriteBytes), f}, options)
	return nil
}

// tableFile is the file of a table that is being built. Unlike Pebble's, it is closed
// after a failed sync too.
type tableFile struct {
	buffer *bufio.Writer
	file   vfs.File
}

func (f tableFile) Write(p []byte) error {
	_, err := f.buffer.Write(p)
	return err
}

func (f tableFile) Finish() error {
	return errors.Join(f.buffer.Flush(), f.file.Sync(), f.file.Close())
}

func (f tableFile) Abort() { _ = f.file.Close() } // the caller has an error, and deletes the file

// Close finishes a table and makes it durable.
func (w *TableWriter) Close() error {
	if w.table == nil {
		return nil
	}
	err := w.table.Close()
	w.table = nil
	if err != nil {
		return fmt.Errorf("kv: write a table: %w", err)
	}
	return nil
}

// Ingest adds the closed tables to the database in one durable step.
func (w *TableWriter) Ingest() error {
	d := w.db
	defer d.noteFilesChanged()
	return d.addTables(func() error {
		// A new iterator takes Pebble's files first, and then its sequence number. An iterator
		// with the new tables and the old number needs the data that they replace, so a
		// snapshot keeps it. An iterator with the old files must get its number before the
		// next batch is committed, so the ingestion waits for it.
		replaced := d.NewSnapshot()
		err := d.Ingest(context.Background(), w.paths)
		d.awaitNewIterators()
		return errors.Join(err, replaced.Close())
	})
}

// Replace replaces the whole content of the database by the closed tables, in one durable step.
func (w *TableWriter) Replace() error {
	d := w.db
	defer d.noteFilesChanged()
	everything := pebble.KeyRange{Start: []byte{0, 0}, End: []byte{0xff, 0}}
	err := d.addTables(func() error {
		d.installing.Lock()
		defer d.installing.Unlock()
		_, err := d.IngestAndExcise(context.Background(), w.paths, nil, nil, everything)
		return err
	})
	if err == nil {
		d.Throttle.update(d.DB)
	}
	return err
}

// awaitNewIterators waits for the iterators that are being created.
func (d *DB) awaitNewIterators() {
	d.installing.Lock()
	defer d.installing.Unlock()
}

// addTables runs an ingestion, and returns early if the store fails.
func (d *DB) addTables(ingest func() error) error {
	ingested := make(chan error, 1)
	go func() { ingested <- ingest() }()
	select {
	case err := <-ingested:
		return err
	case <-d.failed: // the ingestion may never end, or go on and panic in a closed Pebble
		d.halting.Do(func() { close(d.halted) })
		return d.Err()
	}
}
