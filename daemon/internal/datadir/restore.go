// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
)

// restoringFile exists from the first write of a restore until member.json does.
// A member does not start while it exists alone.
const restoringFile = "restoring"

// OpenEmpty locks a directory that is empty or has an interrupted restore, and begins a
// restore with new IDs. FinishRestore completes it.
func OpenEmpty(path, raftLog string) (*Dir, error) {
	if err := makeDir(path); err != nil {
		return nil, dataDirError(err)
	}
	lock, err := lockFile(filepath.Join(path, "LOCK"))
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock, created: true}
	d.member = memberFile{Format: dirFormat, Cluster: hexid.Padded(cluster.NewID()), Member: hexid.Padded(cluster.NewID()), RaftLog: raftLog}
	if err := d.beginRestore(); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return d, nil
}

// EnsureEmpty creates the directory of a restore, and refuses it if OpenEmpty would.
func EnsureEmpty(path string) error {
	return errors.Join(makeDir(path), (&Dir{path: path}).checkEmpty())
}

func (d *Dir) beginRestore() error {
	if d.unfinishedRestore() {
		for _, part := range []string{"state", "raft", "pki"} {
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

// unfinishedRestore reports whether the directory has an interrupted restore.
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
