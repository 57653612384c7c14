// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/durable"
)

// restoringFile exists from the first write of a restore until member.json does.
// A member does not start while it exists alone.
const restoringFile = "restoring"

// OpenEmpty locks a directory that is empty or has an interrupted restore, and begins a
// restore with new IDs. FinishRestore completes it.
func OpenEmpty(path, raftLog string) (*Dir, error) {
	if err := durable.MkdirAll(path); err != nil {
		return nil, dataDirError(err)
	}
	return openLocked(path, raftLog, (*Dir).beginRestore)
}

// EnsureEmpty creates the directory of a restore, and refuses it if OpenEmpty would.
func EnsureEmpty(path string) error {
	return errors.Join(durable.MkdirAll(path), (&Dir{path: path}).checkEmpty())
}

func (d *Dir) beginRestore(raftLog string) error {
	d.newMember(raftLog)
	if d.unfinishedRestore() {
		for _, part := range dataFolders {
			if err := os.RemoveAll(filepath.Join(d.path, part)); err != nil {
				return err
			}
		}
		return nil
	}
	if err := d.checkEmpty(); err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(d.path, restoringFile), nil)
}

// checkEmpty refuses a directory that has anything but an interrupted restore.
func (d *Dir) checkEmpty() error {
	if d.unfinishedRestore() {
		return nil
	}
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		switch name := e.Name(); name {
		case "LOCK", "lost+found", restoringFile + ".new", restoringFile + ".tmp": // temporary files of an interrupted restore
		default:
			return fmt.Errorf("%w: data-dir: %s is not empty, it has %s: a restore creates a new cluster and needs an empty directory",
				settings.ErrConfig, d.path, name)
		}
	}
	return nil
}

func (d *Dir) unfinishedRestore() bool {
	_, begun := os.Stat(filepath.Join(d.path, restoringFile))
	_, ended := os.Stat(filepath.Join(d.path, "member.json"))
	return begun == nil && errors.Is(ended, os.ErrNotExist)
}

// FinishRestore makes the directory startable.
func (d *Dir) FinishRestore() error {
	if err := d.writeMember(); err != nil {
		return err
	}
	return durable.Remove(filepath.Join(d.path, restoringFile))
}
