// SPDX-License-Identifier: Apache-2.0

package file

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"syscall"
)

// ErrNoChecksum: the file does not end with a checksum.
var ErrNoChecksum = errors.New("snapshot without a checksum")

// HasChecksum reports whether a file of this size ends with a checksum. Without
// one, its size is a multiple of 512 bytes.
func HasChecksum(size int64) bool { return size%512 == sha256.Size }

// Snapshot is an open snapshot file.
type Snapshot struct {
	*Reader
	file *os.File
}

type countingFile struct {
	*os.File
	read *atomic.Int64
}

func (c countingFile) ReadAt(b []byte, at int64) (int, error) {
	n, err := c.File.ReadAt(b, at)
	c.read.Add(int64(n))
	return n, err
}

// Open opens a file and checks its checksum. skipHash skips the check, for a
// copy of the database in etcd's directory, which has no checksum. The error is
// ErrNotSnapshot, ErrDamaged or ErrNoChecksum, or the disk's.
func Open(path string, skipHash bool) (*Snapshot, error) {
	return OpenWithProgress(path, skipHash, new(atomic.Int64))
}

// OpenWithProgress is Open, and adds the number of bytes read to read, also
// after it has returned.
func OpenWithProgress(path string, skipHash bool, read *atomic.Int64) (*Snapshot, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a pipe would otherwise block
	if err != nil {
		return nil, err
	}
	return FromFile(f, path, skipHash, read)
}

// FromFile is OpenWithProgress for an open file, which it closes after an error. The
// name is for errors.
func FromFile(f *os.File, name string, skipHash bool, read *atomic.Int64) (_ *Snapshot, err error) {
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
		}
	}()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%w: it is not a regular file", ErrNotSnapshot)
	}
	pages := info.Size()
	if HasChecksum(pages) {
		pages -= sha256.Size
	}
	from := countingFile{f, read}
	r, err := NewReader(from, pages)
	if errors.Is(err, ErrNotSnapshot) {
		return nil, err // more helpful than a checksum error
	}
	if !skipHash {
		if failed := checkHash(from, info.Size()); failed != nil {
			return nil, failed
		}
	}
	if err != nil {
		return nil, err
	}
	return &Snapshot{r, f}, nil
}

func checkHash(f io.ReaderAt, size int64) error {
	if !HasChecksum(size) {
		return fmt.Errorf("%w: it is truncated, or a copy of etcd's database file", ErrNoChecksum)
	}
	pages := size - sha256.Size
	h := sha256.New()
	if _, err := io.Copy(h, io.NewSectionReader(f, 0, pages)); err != nil {
		return err
	}
	want := make([]byte, sha256.Size)
	if _, err := f.ReadAt(want, pages); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if have := h.Sum(nil); !bytes.Equal(have, want) {
		return fmt.Errorf("%w: its SHA-256 is %x, but its checksum is %x", ErrDamaged, have, want)
	}
	return nil
}

// Close closes the file.
func (s *Snapshot) Close() error { return s.file.Close() }
