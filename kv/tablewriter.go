// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bufio"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// tableSyncBytes are written to the disk at a time. A whole table at once
	// would delay everybody else's writes.
	tableSyncBytes = 512 << 10
	// tableWriteBytes replaces Pebble's buffer, with which each block is a system call.
	tableWriteBytes = 256 << 10
)

// tableWriter writes sorted keys into tables that Pebble can ingest.
type tableWriter struct {
	store      *Store
	dir        string
	category   vfs.DiskWriteCategory
	tableBytes uint64 // from which the next table begins

	paths []string
	table *sstable.Writer
}

func (w *tableWriter) add(p pointWrite) error {
	if w.table != nil && w.table.Raw().EstimatedSize() > w.tableBytes {
		if err := w.close(); err != nil {
			return err
		}
	}
	if w.table == nil {
		if err := w.open(); err != nil {
			return err
		}
	}
	if p.deletes {
		return w.table.Delete(p.key)
	}
	return w.table.Set(p.key, p.value)
}

func (w *tableWriter) open() error {
	s := w.store
	path := s.fs.PathJoin(w.dir, fmt.Sprintf("%06d.sst", len(w.paths)))
	f, err := s.fs.Create(path, w.category)
	if err != nil {
		return fmt.Errorf("kv: write a table: %w", err)
	}
	w.paths = append(w.paths, path)
	syncing := vfs.NewSyncingFile(f, vfs.SyncingFileOptions{BytesPerSync: tableSyncBytes})
	options := s.options.MakeWriterOptions(0, s.db.TableFormat()) // those of the last level would hide deletions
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

// close finishes a table and makes it durable.
func (w *tableWriter) close() error {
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
