// SPDX-License-Identifier: Apache-2.0

package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// File is a file that a person has named, while it is written. It takes the
// place of the old one when [File.Commit] returns.
type File struct {
	*os.File
	path string
	// direct: the path is a pipe or a device, which is written into.
	direct   bool
	finished bool
}

// Create begins a file. Behind a symbolic link the link's target is replaced,
// not the link. An existing pipe or device is written into. Several processes may
// create the same path at once; the last to commit wins.
func Create(path string) (*File, error) {
	target, direct, err := resolve(path)
	if err != nil {
		return nil, err
	}
	if direct {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return nil, err
		}
		return &File{File: f, path: path, direct: true}, nil
	}
	f, err := os.CreateTemp(filepath.Dir(target), filepath.Base(target)+".*.part") // its mode is 0600
	if cause := (*fs.PathError)(nil); errors.As(err, &cause) {
		return nil, &fs.PathError{Op: "create", Path: target, Err: cause.Err} // the user does not know the temporary file
	}
	if err != nil {
		return nil, err
	}
	return &File{File: f, path: target}, nil
}

// maxLinks is how many symbolic links Linux follows, too.
const maxLinks = 40

// resolve follows symbolic links, also to a file that does not exist yet.
func resolve(path string) (target string, direct bool, err error) {
	info, err := os.Stat(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", false, err
	}
	if err == nil && info.IsDir() {
		return "", false, fmt.Errorf("%s is a directory; name a file in it", path)
	}
	if err == nil && !info.Mode().IsRegular() {
		return path, true, nil
	}
	for range maxLinks {
		next, err := os.Readlink(path)
		if err != nil {
			return path, false, nil // no link, or nothing there
		}
		if !filepath.IsAbs(next) {
			next = filepath.Join(filepath.Dir(path), next)
		}
		// /dev/stdout leads here: the file is open in this process, and
		// whoever opened it expects the data in that one.
		if strings.HasPrefix(next, "/proc/") {
			return path, true, nil
		}
		path = next
	}
	return "", false, fmt.Errorf("%s: too many symbolic links", path)
}

// Finish syncs and closes the file under its temporary name. Linux executes no file that
// is open for writing. Commit or Discard must follow.
func (f *File) Finish() error {
	if f.direct || f.finished {
		return nil
	}
	f.finished = true
	return errors.Join(f.Sync(), f.Close())
}

// ErrMountPoint is the error of Commit for a file that is mounted by itself, as is common
// in containers.
var ErrMountPoint = errors.New("it is a mount point and cannot be replaced: mount its directory instead")

// Commit makes the file durable under its name and closes it.
func (f *File) Commit() error {
	if f.direct {
		return f.Close()
	}
	if err := f.Finish(); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	if err := os.Rename(f.Name(), f.path); err != nil {
		if errors.Is(err, syscall.EBUSY) {
			err = fmt.Errorf("%s: %w", f.path, ErrMountPoint)
		}
		return errors.Join(err, os.Remove(f.Name()))
	}
	return SyncDir(filepath.Dir(f.path))
}

// Discard closes the file and leaves the old one in its place.
func (f *File) Discard() error {
	switch {
	case f.direct:
		return f.Close()
	case f.finished:
		return os.Remove(f.Name())
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}
