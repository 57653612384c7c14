// SPDX-License-Identifier: Apache-2.0

// Package durable replaces, renames and removes files so that a crash or a
// power loss leaves the old contents or the new ones, never a part.
//
// A function that has returned without an error has also synced the directory:
// what it did is durable. Files are readable by their owner alone.
package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// mode is that of every file made here: they hold keys and state.
const mode = 0o600

// WriteFile replaces a file by one with this data. What a crash leaves behind is
// path.tmp, which the next call overwrites: two calls for one path must not run
// at once.
func WriteFile(path string, data []byte) error {
	// A link there would lead the data, and the mode, to another file.
	if info, err := os.Lstat(path + ".tmp"); err == nil && info.Mode()&fs.ModeSymlink != 0 {
		if err := os.Remove(path + ".tmp"); err != nil {
			return err
		}
	}
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_WRONLY|os.O_TRUNC, mode)
	if err != nil {
		return err
	}
	w := &File{File: f, path: path}
	// A file left by a crash keeps its mode, which may be another.
	if err := f.Chmod(mode); err != nil {
		return errors.Join(err, w.Discard())
	}
	if _, err := f.Write(data); err != nil {
		return errors.Join(err, w.Discard())
	}
	return w.Commit()
}

// Rename renames a file within its directory.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(to))
}

// Remove removes a file; it is no error if there is none. The directory is synced
// even then, because an earlier call may have failed between the two.
func Remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	err := SyncDir(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // nor is there a directory
	}
	return err
}

// Mkdir creates a directory for its owner alone. It cannot sync a parent that the user
// may write but not read.
func Mkdir(path string) error {
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	if err := SyncDir(filepath.Join(path, "..")); err != nil && !errors.Is(err, fs.ErrPermission) {
		return errors.Join(err, os.Remove(path)) // a retry would take it for durable
	}
	return nil
}

// MkdirAll is [Mkdir] for a directory and its parents, as far as they are missing.
func MkdirAll(path string) error {
	clean := filepath.Clean(path)
	if _, err := os.Stat(clean); errors.Is(err, fs.ErrNotExist) && clean != filepath.Dir(clean) {
		if err := MkdirAll(filepath.Dir(clean)); err != nil {
			return err
		}
		if err := Mkdir(clean); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return os.MkdirAll(path, 0o700) // fails if it is no directory
}

// SyncDir makes the names in a directory durable. Windows cannot open a directory
// for that, and keeps names itself.
func SyncDir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync directory %s: %w", path, err)
	}
	return nil
}

// CreateUnlinked returns a temporary file in dir that has no name, so that a crash leaves
// nothing behind. Closing it frees its space.
func CreateUnlinked(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "backup-*.tmp")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
