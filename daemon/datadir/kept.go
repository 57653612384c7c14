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

// When a machine joins a cluster or becomes an agent, the data of its former member may be the last
// copy of acknowledged writes. So it is not deleted, but becomes a kept directory:
//
//	kept.new/                         collects the member's files, one rename at a time
//	kept/20261226T101500Z/            a complete data directory, which cleatd recover accepts
//	kept/20261226T101500Z.deleting/   one that is being deleted
//
// The invariant: a directory with a plain name in kept/ is complete. It gets that name by one rename
// after its last file has arrived, and loses it by one rename before its first file is deleted.
// Otherwise a crash could leave a directory that lacks files, and an operator could take it for a
// copy of the data.
//
// This package never deletes a former member's data on its own. That needs a call of DeleteKept: by
// an administrator, or with the proof that kept.go of package membership or deletion.go of package
// repair describes.
const (
	keptDir        = "kept"
	movingDir      = "kept.new"
	deletingSuffix = ".deleting"
)

// BallastFile holds reserved disk space; see package disk. It is never kept.
const BallastFile = "raft/ballast"

// exists also reports true if it cannot tell, so that an error is never taken for missing data.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// moveAside moves the member to keptDir. It can be interrupted anywhere, because member.json moves
// last. While that file is in its place, the next call continues to move the member's files. Once
// it is gone, movingDir is complete, and finishMoveAside gives it its name. If member.json moved
// first, a crash would leave the identity in one place and the data in another, and a recovery
// would accept neither.
func (d *Dir) moveAside() error {
	err := os.Remove(filepath.Join(d.path, BallastFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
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
	moving := filepath.Join(d.path, movingDir)
	complete := exists(moving) && !d.hasMember()
	if !complete {
		return nil
	}
	hasData := exists(filepath.Join(moving, "state")) || exists(filepath.Join(moving, "raft"))
	if !hasData {
		err := os.RemoveAll(moving)
		return errors.Join(err, durable.SyncDir(d.path))
	}
	if err := durable.MkdirAll(d.KeptPath("")); err != nil {
		return err
	}
	return d.move(movingDir, filepath.Join(keptDir, d.newKeptName()))
}

// newKeptName returns the present time as a name, with a number if that name is taken.
func (d *Dir) newKeptName() string {
	now := time.Now().UTC().Format("20060102T150405Z")
	name := now
	for n := 2; exists(d.KeptPath(name)) || exists(d.KeptPath(name+deletingSuffix)); n++ {
		name = fmt.Sprintf("%s-%d", now, n)
	}
	return name
}

// move renames durably between two directories of the data directory.
func (d *Dir) move(from, to string) error {
	if err := durable.Rename(filepath.Join(d.path, from), filepath.Join(d.path, to)); err != nil {
		return err
	}
	return durable.SyncDir(d.path)
}

// KeptPath returns the path of a directory of KeptNames, or with "" that of their parent.
func (d *Dir) KeptPath(name string) string { return filepath.Join(d.path, keptDir, name) }

// IsKept reports whether a path names a directory directly below the kept/ of a data directory.
func IsKept(path string) bool {
	parent, err := filepath.EvalSymlinks(path + "/..")
	if err == nil {
		parent, err = filepath.Abs(parent)
	}
	return err == nil && filepath.Base(parent) == keptDir
}

// KeptBytes estimates the size of a kept directory. It measures each only once, because members
// poll each other's status.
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

// KeptNames returns the names of the complete directories in keptDir, sorted, and so by the time
// of day at which they were moved there.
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

// DeleteKept deletes a directory of KeptNames. The caller is responsible for the data being
// dispensable. It fails with ErrInUse if a process, such as a recovery, has locked the directory.
func (d *Dir) DeleteKept(name string) error {
	path := d.KeptPath(name)
	// Without a LOCK file, nobody has opened the directory. Creating one could fail on a full disk,
	// where the deletion is needed most.
	if exists(filepath.Join(path, "LOCK")) {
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

// FinishDeletions deletes what DeleteKept has renamed, also before a crash.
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

// KeptReceipt returns the member of a kept directory and the receipt of its removal. The receipt is
// nil if the member has none, or if keptRemoval says that the directory must stay.
func (d *Dir) KeptReceipt(name string) (member uint64, receipt []byte) {
	kept, removal := d.keptRemoval(name)
	if removal == nil {
		return 0, nil
	}
	return kept.MemberID(), removal.Receipt
}

// keptRemoval opens a kept directory without locking it, and returns it with the note of its
// removal. Every deletion by proof begins here. It returns nil, nil for a directory that must stay
// whatever the cluster says, which includes one whose member.json or note cannot be read.
func (d *Dir) keptRemoval(name string) (*Dir, *Removal) {
	if d.isAgent {
		return nil, nil // an agent has no state in which to look for a proof
	}
	kept := &Dir{path: d.KeptPath(name)}
	if err := kept.readMember(); err != nil {
		return nil, nil
	}
	if kept.member.Cluster != d.member.Cluster {
		return nil, nil // this cluster may lack its writes, even if it was recovered from that one
	}
	removal, _ := kept.ReadRemoval() // nil if it is unreadable
	if removal == nil {
		return nil, nil // the member was replaced without knowing of a removal
	}
	if removal.Recovering {
		return nil, nil // an operator has taken it for the last copy, and begun a recovery
	}
	return kept, removal
}
