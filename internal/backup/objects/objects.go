// SPDX-License-Identifier: Apache-2.0

// Package objects is the storage layer of backups: named content that appears whole or not
// at all. Package internal/backup/chain keeps chains in it, and internal/backup/archive snapshots.
//
// There are two back ends: [Directory], and the bucket of package internal/backup/s3.
package objects

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"time"
)

// Info describes an object, or a directory, whose name ends with a slash.
type Info struct {
	Name string // without the listed directory
	Size int64
	// Version tells apart objects that had the same name one after the other. It is the
	// modification time of a file, or an ETag.
	Version string
}

// Store has objects. Names are relative, with at most one directory. It may be used
// concurrently, also by several machines. A method returns soon after its context is done,
// even if the medium hangs, and never uses a reader or writer after it has returned.
type Store interface {
	// List returns what is directly in a directory and has a name above after, in any order.
	// prefix is the directory, which is "" or ends with a slash, and optionally the
	// beginning of the names. A directory that does not exist is empty.
	List(ctx context.Context, prefix, after string) ([]Info, error)
	// Put stores content durably. The caller never uses a name for two contents. size is
	// exact if content is a *bytes.Reader, and otherwise an estimate.
	Put(ctx context.Context, name string, content io.Reader, size int64) error
	// Get copies an object from the medium, not from a cache. The error is fs.ErrNotExist
	// if there is none.
	Get(ctx context.Context, name string, to io.Writer) error
	// Remove deletes an object. One that does not exist is no error.
	Remove(ctx context.Context, name string) error
}

// Target is a Store that also takes objects whose names do not identify their content.
type Target interface {
	Store
	// Add stores a draft under the first of its names that is free, and reads it back. No
	// listing has the object before that has succeeded. Add also deletes what crashed
	// calls have left for longer than AbandonedAfter.
	Add(context.Context, Draft) (Info, error)
	// Open returns an object as a file. If it must be fetched, the file is an unlinked one
	// in dir, and Open calls pause after each block.
	Open(ctx context.Context, name, dir string, pause func() error) (*os.File, error)
}

// AbandonedAfter is how old an incomplete object is when nobody works on it any more.
const AbandonedAfter = 24 * time.Hour

// Draft is an object that has no name yet.
type Draft struct {
	// Name returns the names to try, from attempt 0 on. They begin with Prefix, and have
	// no directory. It may still be called after Add has returned.
	Name    func(attempt int) string
	Prefix  string
	Content io.Reader
	Size    int64
	Pause   func() error // called after each block that is written or read; an error gives up
}

// Transfer passes the content to put, and fails unless get then returns the same.
func (d Draft) Transfer(put func(io.Reader) error, get func(io.Writer) error) error {
	written, read, size := sha256.New(), sha256.New(), int64(0)
	blocks := ReaderFunc(func(to []byte) (int, error) {
		n, err := d.Content.Read(to[:min(len(to), BlockSize)])
		size += int64(n)
		return n, err
	})
	if err := put(io.TeeReader(blocks, Paced(written, d.Pause))); err != nil {
		return err
	}
	if size != d.Size {
		return fmt.Errorf("the content has %d bytes instead of %d", size, d.Size)
	}
	if err := get(Paced(read, d.Pause)); err != nil {
		return fmt.Errorf("read it back: %w", err)
	}
	if !bytes.Equal(read.Sum(nil), written.Sum(nil)) {
		return errors.New("the disk or server returns other data than was sent: check it, or use another one")
	}
	return nil
}

// BlockSize is how much is copied between two pauses.
const BlockSize = 128 << 10

// Paced returns a writer that calls pause after each block, and fails with its error.
func Paced(to io.Writer, pause func() error) io.Writer {
	pending := 0
	return WriterFunc(func(p []byte) (int, error) {
		n, err := to.Write(p)
		for pending += n; err == nil && pending >= BlockSize; pending -= BlockSize {
			err = pause()
		}
		return n, err
	})
}

// ReaderFunc is a function as an io.Reader.
type ReaderFunc func([]byte) (int, error)

func (f ReaderFunc) Read(p []byte) (int, error) { return f(p) }

// WriterFunc is a function as an io.Writer.
type WriterFunc func([]byte) (int, error)

func (f WriterFunc) Write(p []byte) (int, error) { return f(p) }
