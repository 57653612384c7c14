// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/objects"
)

// Objects returns the files in the folder and in its directories.
func (f Folder) Objects() objects.Store { return folderObjects(f.Path) }

type folderObjects string

// List also removes what a crash has left.
func (f folderObjects) List(_ context.Context, dir, after string) (found []objects.Info, err error) {
	path := filepath.Join(string(f), dir)
	entries, err := os.ReadDir(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, explain(string(f), err)
	}
	for _, e := range entries {
		if e.Name() <= after {
			continue
		}
		switch info, err := os.Stat(filepath.Join(path, e.Name())); {
		case errors.Is(err, fs.ErrNotExist): // another member has deleted it
		case err != nil:
			return nil, explain(string(f), err)
		case info.IsDir():
			found = append(found, objects.Info{Name: e.Name() + "/"})
		case dir == "" || !strings.HasSuffix(e.Name(), ".part"):
			found = append(found, objects.Info{Name: e.Name(), Size: info.Size()})
		case time.Since(info.ModTime()) > AbandonedAfter:
			_ = os.Remove(filepath.Join(path, e.Name())) // a reader may lack the permission
		}
	}
	return found, nil
}

// Put creates the folder, but not what is above it: a disk may not be mounted.
func (f folderObjects) Put(_ context.Context, name string, content io.Reader, _ int64) error {
	path := filepath.Join(string(f), name)
	for _, dir := range []string{string(f), filepath.Dir(path)} {
		if err := durable.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
			return explain(string(f), err)
		}
	}
	to, err := durable.Create(path)
	if err != nil {
		return explain(string(f), err)
	}
	if _, err := io.Copy(to, content); err != nil {
		return explain(string(f), errors.Join(err, to.Discard()))
	}
	return explain(string(f), to.Commit())
}

func (f folderObjects) Get(_ context.Context, name string, to io.Writer) error {
	from, err := os.Open(filepath.Join(string(f), name))
	if err != nil {
		return err
	}
	defer from.Close()                                         // it is only read
	_ = unix.Fadvise(int(from.Fd()), 0, 0, unix.FADV_DONTNEED) // as in readBack
	_, err = io.Copy(to, from)
	return err
}

// Remove is not durable: an object that comes back is removed again.
func (f folderObjects) Remove(_ context.Context, name string) error {
	if err := os.Remove(filepath.Join(string(f), name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
