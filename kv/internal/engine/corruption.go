// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"syscall"
)

// This file recognizes a corrupt store, and remembers it across restarts.
//
// [CheckFiles] refuses a directory that Pebble would mistake for an older or an empty store.
// A [CorruptionNote] records a corrupt table or blob file, which Pebble notices only when it reads the
// corrupt block. [MarkCorrupt] and [MarkFile] tell corruption from I/O errors and newer formats.
//
// The invariant: nothing here changes or deletes one of Pebble's files. [Open] runs
// the checks before it opens Pebble.

// Package kv exports and documents these.
var (
	ErrCorrupt     = errors.New("kv: corrupt")
	ErrCorruptFile = errors.New("kv: corrupt table or blob file")
	ErrFormat      = errors.New("kv: unknown format")
)

// corruptError is an ErrCorrupt whose text is only the wrapped error's.
type corruptError struct {
	error
	kind error // ErrCorrupt, or the more specific ErrCorruptFile
}

func (d corruptError) Unwrap() error { return d.error }

func (d corruptError) Is(target error) bool { return target == ErrCorrupt || target == d.kind }

// MarkCorrupt turns an error of reading the files into an ErrCorrupt, unless the
// disk failed or a newer version wrote them.
func MarkCorrupt(err error) error {
	var errno syscall.Errno
	if err == nil || errors.As(err, &errno) && errno != syscall.ENOENT || errors.Is(err, ErrFormat) {
		return err
	}
	return corruptError{err, ErrCorrupt}
}

// MarkFile turns an error of reading a table or blob file into an
// ErrCorruptFile, unless it is an I/O error, which may be transient.
func MarkFile(err error) error {
	if !errors.Is(MarkCorrupt(err), ErrCorrupt) {
		return err
	}
	return corruptError{err, ErrCorruptFile}
}

// MissingFile returns the ErrCorruptFile of a file that the manifest lists and the disk lacks.
func MissingFile(path string) error { return MarkFile(fmt.Errorf("%s is missing", path)) }
