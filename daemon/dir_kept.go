// SPDX-License-Identifier: Apache-2.0

package daemon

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

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// moveAside moves the member to keptDir. It can be interrupted anywhere: member.json goes
// last, so the next call continues before that, and finishMoveAside after it.
func (d *dataDir) moveAside() error {
	if err := ballast(filepath.Join(d.path, ballastFile)).shrink(0); err != nil {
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
		if err := makeDir(filepath.Join(d.path, movingDir)); err != nil {
			return err
		}
		if err := d.move(name, filepath.Join(movingDir, name)); err != nil {
			return err
		}
	}
	return d.finishMoveAside()
}

// finishMoveAside gives a complete movingDir its name, or deletes it if it has no data.
func (d *dataDir) finishMoveAside() error {
	moving, unused := filepath.Join(d.path, movingDir), d.unused
	if !exists(moving) || exists(filepath.Join(d.path, "member.json")) {
		return nil
	}
	d.unused = false
	if !exists(filepath.Join(moving, "state")) && !exists(filepath.Join(moving, "raft")) {
		return errors.Join(os.RemoveAll(moving), durable.SyncDir(d.path))
	}
	if err := makeDir(d.keptPath("")); err != nil {
		return err
	}
	now := time.Now().UTC().Format("20060102T150405Z")
	name := now
	for n := 2; exists(d.keptPath(name)) || exists(d.keptPath(name+deletingSuffix)); n++ {
		name = fmt.Sprintf("%s-%d", now, n)
	}
	if err := d.move(movingDir, filepath.Join(keptDir, name)); err != nil || !unused {
		return err
	}
	return d.deleteKept(name)
}

// move renames durably between two folders of the data directory.
func (d *dataDir) move(from, to string) error {
	if err := durable.Rename(filepath.Join(d.path, from), filepath.Join(d.path, to)); err != nil {
		return err
	}
	return durable.SyncDir(d.path)
}

func (d *dataDir) keptPath(name string) string { return filepath.Join(d.path, keptDir, name) }

// pathExceptKept names the directory in advice to empty it.
func (d *dataDir) pathExceptKept() string {
	if len(d.keptNames()) > 0 {
		return d.path + ", except " + keptDir + "/,"
	}
	return d.path
}

// keptBytes measures a kept directory once, because members poll each other's status.
func (d *dataDir) keptBytes(name string) int64 {
	bytes, known := d.keptSizes.Load(name)
	if !known {
		bytes = treeBytes(d.keptPath(name))
		d.keptSizes.Store(name, bytes)
	}
	return bytes.(int64)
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

// keptNames returns the complete directories in keptDir.
func (d *dataDir) keptNames() []string {
	entries, _ := os.ReadDir(d.keptPath("")) // usually it does not exist
	var names []string
	for _, e := range entries {
		if e.IsDir() && !strings.HasSuffix(e.Name(), deletingSuffix) {
			names = append(names, e.Name())
		}
	}
	return names
}

// deleteKept deletes a directory of keptNames, unless a process uses it.
func (d *dataDir) deleteKept(name string) error {
	path := d.keptPath(name)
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
	return d.finishDeletions()
}

// finishDeletions deletes what deleteKept has renamed.
func (d *dataDir) finishDeletions() error {
	entries, _ := os.ReadDir(d.keptPath("")) // usually it does not exist
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), deletingSuffix) {
			continue
		}
		if err := os.RemoveAll(d.keptPath(e.Name())); err != nil {
			return err
		}
	}
	_ = os.Remove(d.keptPath("")) // only if it is empty
	return nil
}

// keptReceipt returns the member of a kept directory and the receipt of its removal, if
// it was removed from the cluster that this directory belongs to.
func (d *dataDir) keptReceipt(name string) (member uint64, receipt []byte) {
	kept := &dataDir{path: d.keptPath(name)}
	if d.isAgent || kept.readMember() != nil || kept.member.Cluster != d.member.Cluster {
		return 0, nil
	}
	if r, _ := kept.readRemoval(); r != nil { // without it the directory stays
		return kept.memberID(), r.Receipt
	}
	return 0, nil
}
