// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/kv"
)

// content is a sorted copy of what a snapshot contains.
type content struct {
	keys   *externalSort // maps the result of appendPosition to a kv.PackedRecord
	tables *externalSort // see tableWriter
}

// copyContent copies a state of at most size bytes.
func (s *Source) copyContent(size int64) (*content, error) {
	keys, err := durable.CreateUnlinked(s.Dir)
	if err != nil {
		return nil, err
	}
	tables, err := durable.CreateUnlinked(s.Dir)
	if err != nil {
		return nil, errors.Join(err, keys.Close())
	}
	c := &content{newExternalSort(keys, size, s.Pause), newExternalSort(tables, 0, s.Pause)}
	if err = s.walk(c.keys.add, c.tables.add); err == nil {
		err = cmp.Or(c.keys.finish(), c.tables.finish())
	}
	if err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

func (c *content) close() error { return errors.Join(c.keys.file.Close(), c.tables.file.Close()) }

// walk calls its arguments with the pairs of content's two sorts.
func (s *Source) walk(addKey, addTable func(key, value []byte) error) error {
	addKey = paused(s.Pause, addKey)
	var position []byte
	err := s.View.PackedChanges(func(c kv.Change, record kv.PackedRecord) error {
		if c.Deleted {
			record = kv.PackedRecord(kv.NewRecord(c.Key, nil, 0, 0, 0, 0))
		}
		position = appendPosition(position[:0], c)
		return addKey(position, record)
	})
	w := &tableWriter{add: paused(s.Pause, addTable)}
	for _, write := range []func(*tableWriter) error{s.writeTables, s.writeLedger, s.writeLineage, s.writeOrigins} {
		if err == nil {
			err = write(w)
		}
	}
	return cmp.Or(err, w.err)
}

const positionBytes = 8 + 4

// appendPosition appends the revision of a change, and one more byte for a deletion. Unlike the file's
// form, it fits into the bytes that a sort compares without reading its buffer.
func appendPosition(b []byte, c kv.Change) []byte {
	b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(b, uint64(c.Main)), c.Sub)
	if c.Deleted {
		return append(b, 1)
	}
	return b
}

// writeFile builds the pages. It may be called more than once.
func (c *content) writeFile(to io.WriterAt, pause func() error, unpack func(kv.PackedRecord) ([]byte, error)) error {
	w := file.NewWriter(to)
	_ = w.Bucket(file.Key) // the writer keeps its first error
	var revision []byte
	err := c.keys.each(paused(pause, func(position, packed []byte) error {
		record, err := unpack(packed)
		if err != nil || len(position) < positionBytes {
			return errCorruptRun // the store has checked its own copy
		}
		main, sub := binary.BigEndian.Uint64(position), binary.BigEndian.Uint32(position[8:])
		revision = file.AppendRevision(revision[:0], int64(main), int64(sub), len(position) > positionBytes)
		return w.Put(revision, record)
	}))
	if err != nil {
		return err
	}
	err = c.tables.each(paused(pause, func(key, value []byte) error {
		if len(key) < tablePrefix {
			return w.Bucket(string(value))
		}
		return w.Put(key[tablePrefix:], value)
	}))
	if err == nil {
		_, err = w.Close()
	}
	return err
}

// tableWriter records the calls of a file.Writer for all buckets but that of the keys, as
// pairs for a sort, so keys may come in any order. It keeps its first error.
//
//	number of the bucket           -> its name
//	number of the bucket | 0 | key -> value
type tableWriter struct {
	add    func(key, value []byte) error
	bucket byte
	err    error
}

const tablePrefix = 2

func (w *tableWriter) Bucket(name string) error {
	w.bucket++
	if w.err == nil {
		w.err = w.add([]byte{w.bucket}, []byte(name))
	}
	return w.err
}

func (w *tableWriter) Put(key, value []byte) error {
	if w.err == nil {
		w.err = w.add(append([]byte{w.bucket, 0}, key...), value)
	}
	return w.err
}
