// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The files of a note. Package kv documents them.
const (
	CorruptFile = "CORRUPT"
	SalvageFile = "SALVAGE"
)

// CorruptionNote is the durable record of a corrupt file.
type CorruptionNote struct {
	Salvaging bool // the operator has renamed the note to SalvageFile; set by Check

	fs       vfs.FS
	dir      string
	obsolete []string // paths of notes whose file is gone; set by Check
	written  sync.Once
}

// NewCorruptionNote returns the note of the store in a directory.
func NewCorruptionNote(disk vfs.FS, dir string) *CorruptionNote {
	return &CorruptionNote{fs: disk, dir: dir}
}

// Check fails if corruption was recorded, unless the operator salvages the store.
func (n *CorruptionNote) Check() error {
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
		n.Salvaging = name == SalvageFile
		if n.Salvaging {
			return nil
		}
		return corruptError{fmt.Errorf("%s records corruption: %s", path, strings.TrimSpace(cause)), ErrCorruptFile}
	}
	return nil
}

func (n *CorruptionNote) isGone(file string) bool {
	_, err := n.fs.Stat(n.fs.PathJoin(n.dir, file))
	return errors.Is(err, fs.ErrNotExist)
}

// RemoveObsolete removes the notes whose corrupt file is gone. It is called once Pebble has
// opened the store without that file.
func (n *CorruptionNote) RemoveObsolete() (err error) {
	for _, path := range n.obsolete {
		err = errors.Join(err, n.fs.Remove(path))
	}
	return err
}

var dataFileName = regexp.MustCompile(`\d{6,}\.(sst|blob)`)

// Record writes the first cause. No call returns before the note is durable, because the
// process may exit right afterwards.
func (n *CorruptionNote) Record(cause error) (err error) {
	if n.Salvaging {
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
func (n *CorruptionNote) write(text string) error {
	f, err := n.fs.Create(n.fs.PathJoin(n.dir, CorruptFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(text))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	dir, err := n.fs.OpenDir(n.dir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
