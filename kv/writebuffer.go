// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"path"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// writeBufferBytes is the size of each write to a table or blob file but the last.
const writeBufferBytes = 256 << 10

// bufferedFS writes tables and blob files in large, aligned pieces. Pebble writes 4 KiB
// or one record at a time, each with a system call. It reads these files only after it
// has closed them.
type bufferedFS struct{ vfs.FS }

func (f bufferedFS) Unwrap() vfs.FS { return f.FS }

func (f bufferedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if err != nil || !isBlob(name) && path.Ext(name) != ".sst" {
		return file, err
	}
	return &bufferedFile{File: file, buffer: writeBuffers.Get().(*writeBuffer)}, nil
}

type writeBuffer [writeBufferBytes]byte

var writeBuffers = sync.Pool{New: func() any { return new(writeBuffer) }}

// bufferedFile is used by one goroutine at a time. Unlike a bufio.Writer, it lets no
// large write pass the buffer, which would end the alignment.
type bufferedFile struct {
	vfs.File
	buffer *writeBuffer // nil after Close
	used   int
	err    error // of a failed write: the file has a gap, so all later calls fail
}

func (f *bufferedFile) Write(p []byte) (n int, err error) {
	for n < len(p) && f.err == nil {
		copied := copy(f.buffer[f.used:], p[n:])
		f.used += copied
		n += copied
		if f.used == len(f.buffer) {
			_ = f.flush() // it sets f.err
		}
	}
	return n, f.err
}

func (f *bufferedFile) flush() error {
	if f.used > 0 && f.err == nil {
		_, f.err = f.File.Write(f.buffer[:f.used])
		f.used = 0
	}
	return f.err
}

// SyncTo only starts the writeback of what has left the buffer. It never reports the
// whole file as durable, after which Pebble would leave out the last sync.
func (f *bufferedFile) SyncTo(length int64) (whole bool, err error) {
	_, err = f.File.SyncTo(length)
	return false, err
}

func (f *bufferedFile) Sync() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *bufferedFile) SyncData() error {
	if err := f.flush(); err != nil {
		return err
	}
	return f.File.SyncData()
}

func (f *bufferedFile) Close() error {
	err := f.flush()
	if f.buffer != nil {
		writeBuffers.Put(f.buffer)
		f.buffer = nil
	}
	return errors.Join(err, f.File.Close())
}
