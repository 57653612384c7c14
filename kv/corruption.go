// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/internal/compressed"
)

// Files in the store's directory, so that they are deleted with it. Pebble and older
// versions ignore them. The first line names the corrupt file, if that is known and
// exists; the second has the error.
const (
	// CorruptFile is written when a table or blob file turns out to be corrupt.
	// Blocks are verified only when they are read, so without it the next Open would
	// succeed.
	CorruptFile = "CORRUPT"
	// SalvageFile is what an operator renames CorruptFile to. The store then opens,
	// and starts no background work on its files. A read or a batch that needs a
	// corrupt block fails with ErrUnreadable, without stopping the store.
	SalvageFile = "SALVAGE"
)

// ErrCorruptFile is the ErrDamaged of a table or blob file. The other files may be
// readable: see SalvageFile.
var ErrCorruptFile = errors.New("kv: corrupt table or blob file")

// ErrUnreadable is the ErrCorruptFile of a store that is being salvaged. Unlike
// ErrFailed, it leaves the store usable.
var ErrUnreadable = errors.New("kv: cannot salvage this data")

// corruptFileError is an ErrCorruptFile whose text is only the wrapped error's.
type corruptFileError struct{ error }

func (c corruptFileError) Unwrap() error { return c.error }

func (corruptFileError) Is(target error) bool {
	return target == ErrCorruptFile || target == ErrDamaged
}

// asCorruptFile turns an error of reading a table or blob file into an
// ErrCorruptFile, unless it is an I/O error, which may be transient.
func asCorruptFile(err error) error {
	if !errors.Is(asDamaged(err), ErrDamaged) {
		return err
	}
	return corruptFileError{err}
}

// corruptionNote is the durable record of a corrupt file.
type corruptionNote struct {
	fs        vfs.FS
	dir       string
	salvaging bool     // set by check
	obsolete  []string // paths of notes whose file is gone; set by check
	written   sync.Once
}

// check fails if corruption was recorded, unless the operator salvages the store.
func (n *corruptionNote) check() error {
	for _, name := range []string{SalvageFile, CorruptFile} {
		path := n.fs.PathJoin(n.dir, name)
		text, err := readFile(n.fs, path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		file, cause, _ := strings.Cut(string(text), "\n")
		if dataFileName.MatchString(file) && n.isGone(file) { // an older version has run, and replaced it
			n.obsolete = append(n.obsolete, path)
			continue
		}
		if n.salvaging = name == SalvageFile; n.salvaging {
			return nil
		}
		return corruptFileError{fmt.Errorf("%s records corruption: %s", path, strings.TrimSpace(cause))}
	}
	return nil
}

func (n *corruptionNote) isGone(file string) bool {
	_, err := n.fs.Stat(n.fs.PathJoin(n.dir, file))
	return errors.Is(err, fs.ErrNotExist)
}

// removeObsolete is called once Pebble has opened the store without the files.
func (n *corruptionNote) removeObsolete() (err error) {
	for _, path := range n.obsolete {
		err = errors.Join(err, n.fs.Remove(path))
	}
	return err
}

var dataFileName = regexp.MustCompile(`\d{6,}\.(sst|blob)`)

// record writes the first cause. No call returns before that is durable, because its
// caller may end the process.
func (n *corruptionNote) record(cause error) (err error) {
	if n.salvaging {
		return nil
	}
	n.written.Do(func() {
		file := dataFileName.FindString(cause.Error())
		if n.isGone(file) {
			file = ""
		}
		err = n.write(file + "\n" + strings.ReplaceAll(cause.Error(), "\n", "; ") + "\n")
	})
	return err
}

// write need not be atomic: an empty note counts, too.
func (n *corruptionNote) write(text string) error {
	f, err := n.fs.Create(n.fs.PathJoin(n.dir, CorruptFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(text))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return syncOpened(n.fs.OpenDir(n.dir))
}

// failRead is fail for the error of a read, which a salvaged store survives if a
// corrupt file or value caused it.
func (s *Store) failRead(cause error) error {
	switch {
	case errors.Is(cause, ErrUnreadable):
		return cause
	case s.Salvaging() && (errors.Is(cause, ErrCorruptFile) || errors.Is(cause, compressed.ErrCorrupt)):
		return fmt.Errorf("%w: %w", ErrUnreadable, cause)
	}
	return s.fail(cause)
}

// Salvaging reports whether the store was opened with SalvageFile.
func (s *Store) Salvaging() bool { return s.corruption.salvaging }
