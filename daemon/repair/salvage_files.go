// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/durable"
)

// checkPaths checks that dir is a data directory that the user may read, and that file is a new
// file outside of it. outputDir is the directory of file, with its symbolic links resolved.
//
// The directory may be the last copy of the data, on a failing disk. Nothing is written to it, so
// that another attempt, or another tool, finds it as it was.
func checkPaths(dir, outputDir, file string) error {
	if _, err := os.Lstat(file); err == nil {
		return fmt.Errorf("%q exists: choose another name for the snapshot", file)
	}
	found := 0
	for _, part := range []string{".", "state", "raft", "raft/wal"} { // each may be a symbolic link
		path := filepath.Join(dir, part)
		check := checkTreeIsReadable
		if part == "." { // its other files are not needed
			check = checkDirIsReadable
		}
		err := check(path)
		if errors.Is(err, fs.ErrPermission) {
			return fmt.Errorf("%w: run the command as root or as the user of cleatd", err)
		}
		if err != nil {
			continue // the other parts may still have data
		}
		if contains(path, outputDir) {
			return fmt.Errorf("%q is inside the data directory, which must not change: "+
				"choose a place outside of it", file)
		}
		found++
	}
	if found < 2 { // the directory itself, and one part of it
		return fmt.Errorf("%q has neither state/ nor raft/: "+
			"name a member's data directory, or a directory below its kept/", dir)
	}
	return nil
}

// checkTreeIsReadable checks the permissions of a directory and of all below it. A forbidden file
// would later look like a corrupt one, and the report would call keys lost that root can read.
func checkTreeIsReadable(root string) error {
	return fs.WalkDir(os.DirFS(root), ".", func(name string, _ fs.DirEntry, walkErr error) error {
		if err := checkReadPermission(filepath.Join(root, name)); err != nil {
			return err
		}
		return walkErr
	})
}

// checkDirIsReadable checks that a directory exists and may be read, whatever is in it.
func checkDirIsReadable(dir string) error {
	if err := checkReadPermission(dir); err != nil {
		return err
	}
	_, err := fs.Stat(os.DirFS(dir), ".")
	return err
}

// checkReadPermission returns no other error than a denied permission.
func checkReadPermission(path string) error {
	err := unix.Faccessat(unix.AT_FDCWD, path, unix.R_OK, unix.AT_EACCESS)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("read %q: %w", path, err)
	}
	return nil
}

// contains reports whether dir is outer or below it. It compares the files, and not their paths,
// so that symbolic links and bind mounts of outer make no difference.
func contains(outer, dir string) bool {
	want, _ := os.Stat(outer) // nil matches nothing
	var child fs.FileInfo
	for {
		info, err := os.Stat(dir)
		if err != nil {
			return false
		}
		if os.SameFile(info, want) {
			return true
		}
		isRoot := os.SameFile(info, child) // the root is its own parent
		if isRoot {
			return false
		}
		child = info
		dir += "/.."
	}
}

// lockAgainstMember refuses a directory whose member is running, and keeps one from starting. A
// member deletes files while it runs, which would look like corruption. The lock is shared, since
// a salvage only reads. A directory that cannot be locked at all is salvaged without the lock.
func lockAgainstMember(dir string) (unlock func(), err error) {
	lock, err := os.Open(filepath.Join(dir, "LOCK"))
	if err != nil { // a directory below kept/ has none
		return func() {}, nil
	}
	unlock = func() { _ = lock.Close() } // it is only read
	err = syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		unlock()
		return nil, settings.Refusef("%q is in use: stop cleatd first, "+
			"or save a running member's data with cleatctl snapshot save --consistency s", dir)
	}
	return unlock, nil
}

// publish gives a file its name durably, and never replaces another file. NFS supports only the
// link, and FAT only the rename.
func publish(from, to string) error {
	linkErr := os.Link(from, to)
	if linkErr != nil {
		renameErr := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
		if renameErr != nil {
			return linkErr
		}
	}
	return durable.SyncDir(filepath.Dir(to))
}
