// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/durable"
)

// When a machine joins a cluster or becomes an agent, the data of its former member may
// be the last copy. It is moved, first to movingDir and from there to keptDir:
//
//	kept/20261226T101500Z/   a complete data directory, which cleatd recover accepts
const (
	keptDir        = "kept"
	movingDir      = "kept.new"
	deletingSuffix = ".deleting" // of a directory in keptDir that is no longer complete
)

// BallastFile holds reserved disk space; see package disk. It is never kept.
const BallastFile = "raft/ballast"

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// moveAside moves the member to keptDir. It can be interrupted anywhere: member.json goes
// last, so the next call continues before that, and finishMoveAside after it.
func (d *Dir) moveAside() error {
	if err := os.Remove(filepath.Join(d.path, BallastFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parts := slices.Concat([]string{"state", "raft"}, notes)
	if exists(filepath.Join(d.path, "member.json")) { // otherwise pki/ is the next member's
		parts = append(parts, "pki", "member.json")
	}
	for _, name := range parts {
		if !exists(filepath.Join(d.path, name)) {
			continue
		}
		if err := durable.MkdirAll(filepath.Join(d.path, movingDir)); err != nil {
			return err
		}
		if err := d.move(name, filepath.Join(movingDir, name)); err != nil {
			return err
		}
	}
	return d.finishMoveAside()
}

// finishMoveAside gives a complete movingDir its name, or deletes it if it has no data.
func (d *Dir) finishMoveAside() error {
	moving, unused := filepath.Join(d.path, movingDir), d.unused
	if !exists(moving) || d.hasMember() {
		return nil
	}
	d.unused = false
	if !exists(filepath.Join(moving, "state")) && !exists(filepath.Join(moving, "raft")) {
		return errors.Join(os.RemoveAll(moving), durable.SyncDir(d.path))
	}
	if err := durable.MkdirAll(d.KeptPath("")); err != nil {
		return err
	}
	now := time.Now().UTC().Format("20060102T150405Z")
	name := now
	for n := 2; exists(d.KeptPath(name)) || exists(d.KeptPath(name+deletingSuffix)); n++ {
		name = fmt.Sprintf("%s-%d", now, n)
	}
	if err := d.move(movingDir, filepath.Join(keptDir, name)); err != nil || !unused {
		return err
	}
	return d.DeleteKept(name)
}

// move renames durably between two folders of the data directory.
func (d *Dir) move(from, to string) error {
	if err := durable.Rename(filepath.Join(d.path, from), filepath.Join(d.path, to)); err != nil {
		return err
	}
	return durable.SyncDir(d.path)
}

// KeptPath returns the path of a directory of KeptNames, or with "" that of their parent.
func (d *Dir) KeptPath(name string) string { return filepath.Join(d.path, keptDir, name) }

// KeptBytes measures a kept directory once, because members poll each other's status.
func (d *Dir) KeptBytes(name string) int64 {
	bytes, known := d.keptSizes.Load(name)
	if !known {
		bytes = treeBytes(d.KeptPath(name))
		d.keptSizes.Store(name, bytes)
	}
	return bytes.(int64)
}

// DataBytes estimates the size of the store and the log, the ballast included.
func (d *Dir) DataBytes() int64 {
	return treeBytes(filepath.Join(d.path, "state")) + treeBytes(filepath.Join(d.path, "raft"))
}

// treeBytes estimates the size of the files below path.
func treeBytes(path string) (bytes int64) {
	_ = filepath.WalkDir(path, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil
		}
		if info, err := e.Info(); err == nil {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}

// KeptNames returns the complete directories in keptDir.
func (d *Dir) KeptNames() []string {
	entries, _ := os.ReadDir(d.KeptPath("")) // usually it does not exist
	var names []string
	for _, e := range entries {
		if e.IsDir() && !strings.HasSuffix(e.Name(), deletingSuffix) {
			names = append(names, e.Name())
		}
	}
	return names
}

// DeleteKept deletes a directory of KeptNames, unless a process uses it.
func (d *Dir) DeleteKept(name string) error {
	path := d.KeptPath(name)
	if exists(filepath.Join(path, "LOCK")) { // otherwise nobody has opened it, and the disk may be full
		lock, err := lockFile(filepath.Join(path, "LOCK"))
		if err != nil {
			return err
		}
		defer lock.Close()
	}
	if err := durable.Rename(path, path+deletingSuffix); err != nil {
		return err
	}
	return d.FinishDeletions()
}

// FinishDeletions deletes what DeleteKept has renamed.
func (d *Dir) FinishDeletions() error {
	entries, _ := os.ReadDir(d.KeptPath("")) // usually it does not exist
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), deletingSuffix) {
			continue
		}
		if err := os.RemoveAll(d.KeptPath(e.Name())); err != nil {
			return err
		}
	}
	_ = os.Remove(d.KeptPath("")) // only if it is empty
	return nil
}

// KeptReceipt returns the member of a kept directory and the receipt of its removal, if
// it was removed from the cluster that this directory belongs to.
func (d *Dir) KeptReceipt(name string) (member uint64, receipt []byte) {
	if kept, removal := d.keptRemoval(name); removal != nil {
		return kept.MemberID(), removal.Receipt
	}
	return 0, nil
}

// keptRemoval returns no removal for a kept directory that must stay.
func (d *Dir) keptRemoval(name string) (*Dir, *Removal) {
	kept := &Dir{path: d.KeptPath(name)}
	if d.isAgent || kept.readMember() != nil || kept.member.Cluster != d.member.Cluster {
		return nil, nil
	}
	if r, _ := kept.ReadRemoval(); r != nil && !r.Recovering {
		return kept, r
	}
	return nil, nil
}
