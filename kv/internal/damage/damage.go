// SPDX-License-Identifier: Apache-2.0

// Package damage recognizes a corrupt store, and remembers it across restarts.
//
// [CheckFiles] refuses a directory that Pebble would mistake for an older or an empty store.
// A [Note] records a corrupt table or blob file, which Pebble notices only when it reads the
// corrupt block. [Mark] and [MarkFile] tell corruption from I/O errors and newer formats.
//
// The invariant: nothing here changes or deletes one of Pebble's files. Package engine runs
// the checks before it opens Pebble.
package damage

import (
	"errors"
	"fmt"
	"syscall"
)

// Package kv exports and documents these.
var (
	ErrDamaged     = errors.New("kv: corrupt")
	ErrCorruptFile = errors.New("kv: corrupt table or blob file")
	ErrFormat      = errors.New("kv: unknown format")
)

// damagedError is an ErrDamaged whose text is only the wrapped error's.
type damagedError struct {
	error
	kind error // ErrDamaged, or the more specific ErrCorruptFile
}

func (d damagedError) Unwrap() error { return d.error }

func (d damagedError) Is(target error) bool { return target == ErrDamaged || target == d.kind }

// Mark turns an error of reading the files into an ErrDamaged, unless the
// disk failed or a newer version wrote them.
func Mark(err error) error {
	var errno syscall.Errno
	if err == nil || errors.As(err, &errno) && errno != syscall.ENOENT || errors.Is(err, ErrFormat) {
		return err
	}
	return damagedError{err, ErrDamaged}
}

// MarkFile turns an error of reading a table or blob file into an
// ErrCorruptFile, unless it is an I/O error, which may be transient.
func MarkFile(err error) error {
	if !errors.Is(Mark(err), ErrDamaged) {
		return err
	}
	return damagedError{err, ErrCorruptFile}
}

// Missing returns the ErrCorruptFile of a file that the manifest lists and the disk lacks.
func Missing(path string) error { return MarkFile(fmt.Errorf("%s is missing", path)) }
