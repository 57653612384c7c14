// SPDX-License-Identifier: Apache-2.0

package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/durable"
)

// Directory is the [Target] at a path. An object is written to NAME.RANDOM.part, and then
// renamed. All system calls run below [Detach].
type Directory string

// List implements Store. In a subdirectory, it also removes what a crash has left.
func (d Directory) List(ctx context.Context, prefix, after string) ([]Info, error) {
	return d.list(ctx, prefix, after, nil)
}

func (d Directory) list(ctx context.Context, prefix, after string, cache *nameCache) ([]Info, error) {
	dir, begin := filepath.Split(prefix)
	return Detach(ctx, string(d), func(Gate) (found []Info, _ error) {
		names, err := cache.namesAbove(d.path(dir), after)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, d.explain(err)
		}
		for _, name := range names {
			if !strings.HasPrefix(name, begin) {
				continue
			}
			path := d.path(dir + name)
			switch info, err := os.Stat(path); {
			case errors.Is(err, fs.ErrNotExist): // another member has deleted it
			case err != nil && isSymlink(path): // to a place that this user may not read
			case err != nil:
				return nil, d.explain(err)
			case info.IsDir():
				found = append(found, Info{Name: name + "/"})
			case dir == "" || !strings.HasSuffix(name, ".part"):
				found = append(found, describe(name, info))
			default:
				removeAbandoned(path)
			}
		}
		return found, nil
	})
}

// Put implements Store.
func (d Directory) Put(ctx context.Context, name string, content io.Reader, _ int64) error {
	return d.put(ctx, name, content, nil)
}

func (d Directory) put(ctx context.Context, name string, content io.Reader, cache *nameCache) error {
	dir := d.path(filepath.Dir(name))
	return d.detach(ctx, func(g Gate) error {
		var to *durable.File
		err := cache.track(dir, func() (err error) {
			to, err = d.create(name)
			return err
		})
		if err != nil {
			return d.explain(err)
		}
		err = copyBlocks(to, ReaderFunc(g.transfer(content.Read)))
		if err == nil {
			err = to.Finish()
		}
		if err == nil {
			err = cache.track(dir, func() error { return os.Rename(to.Name(), d.path(name)) }, filepath.Base(name))
		}
		if err != nil {
			return d.explain(errors.Join(err, to.Discard()))
		}
		return d.explain(durable.SyncDir(dir))
	})
}

// Add implements Target. The file gets its name after it was read back.
func (d Directory) Add(ctx context.Context, draft Draft) (Info, error) {
	return Detach(ctx, string(d), func(g Gate) (added Info, _ error) {
		draft.Content, draft.Pause = ReaderFunc(g.transfer(draft.Content.Read)), g.Call(draft.Pause)
		parts, _ := fs.Glob(os.DirFS(string(d)), "cleat-*.db.*.part") // the pattern is valid
		for _, part := range parts {
			removeAbandoned(d.path(part))
		}
		to, err := d.create(draft.Name(0))
		if err != nil {
			return added, d.explain(err)
		}
		err = draft.Transfer(
			func(from io.Reader) error { return copyBlocks(to, from) },
			func(sum io.Writer) error { return readBack(sum, to.File) })
		if err == nil {
			added, err = d.commit(to, draft)
		}
		if err != nil {
			return added, d.explain(errors.Join(err, to.Discard()))
		}
		return added, d.explain(durable.SyncDir(string(d)))
	})
}

// create makes the directory, but not what is above it: a disk may not be mounted.
func (d Directory) create(name string) (*durable.File, error) {
	for _, dir := range []string{string(d), d.path(filepath.Dir(name))} {
		if err := durable.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
	}
	return durable.Create(d.path(name))
}

// commit gives a complete file the first free name.
func (d Directory) commit(to *durable.File, draft Draft) (Info, error) {
	if err := to.Finish(); err != nil {
		return Info{}, err
	}
	info, err := os.Stat(to.Name())
	if err != nil {
		return Info{}, err
	}
	for attempt := 0; ; attempt++ {
		name := draft.Name(attempt)
		if err := renameNoReplace(to.Name(), d.path(name)); !errors.Is(err, fs.ErrExist) {
			return describe(name, info), err
		}
	}
}

// Get implements Store.
func (d Directory) Get(ctx context.Context, name string, to io.Writer) error {
	return d.detach(ctx, func(g Gate) error {
		from, err := os.Open(d.path(name))
		if err != nil {
			return err
		}
		defer from.Close() // it is only read
		return readMedium(WriterFunc(g.transfer(to.Write)), from)
	})
}

// Open implements Target. It makes no copy, so the caller's reads need [Detach], too.
func (d Directory) Open(ctx context.Context, name, _ string, _ func() error) (*os.File, error) {
	return Detach(ctx, string(d), func(Gate) (*os.File, error) { return os.Open(d.path(name)) })
}

// Remove implements Store. It is not durable: an object that comes back is removed again.
func (d Directory) Remove(ctx context.Context, name string) error {
	return d.detach(ctx, func(Gate) error {
		if err := os.Remove(d.path(name)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// SharesDisk reports whether a local directory is on the device of d, or of d's parent if d
// is yet to be created. If it cannot tell, the next write fails with the cause.
func (d Directory) SharesDisk(ctx context.Context, local string) bool {
	shares, _ := Detach(ctx, string(d), func(Gate) (bool, error) {
		var own, other unix.Stat_t
		found := unix.Stat(string(d), &own) == nil || unix.Stat(filepath.Join(string(d), ".."), &own) == nil
		return found && unix.Stat(local, &other) == nil && own.Dev == other.Dev, nil
	})
	return shares
}

func (d Directory) path(name string) string {
	if strings.Contains(string(d), "..") { // Join would misplace link/../name
		return string(d) + "/" + name
	}
	return filepath.Join(string(d), name)
}

func (d Directory) detach(ctx context.Context, operation func(Gate) error) error {
	_, err := Detach(ctx, string(d), func(g Gate) (any, error) { return nil, operation(g) })
	return err
}

func (d Directory) explain(err error) error {
	switch {
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%w: the unit permits writing to the data directory only: add ReadWritePaths=%s below [Service] with systemctl edit cleatd", err, d)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: let it belong to the user of cleatd: chown cleat: %s", err, d)
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w: create the directory above it, or mount its disk", err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: free space there, or keep fewer backups with backup-keep", err)
	}
	return err
}

func describe(name string, info fs.FileInfo) Info {
	return Info{Name: name, Size: info.Size(), Version: strconv.FormatInt(info.ModTime().UnixNano(), 10)}
}

func isSymlink(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode()&fs.ModeSymlink != 0
}

func removeAbandoned(part string) {
	if info, err := os.Stat(part); err == nil && time.Since(info.ModTime()) > AbandonedAfter {
		_ = os.Remove(part) // a reader may lack the permission, and the next writer tries again
	}
}

func readBack(to io.Writer, written *os.File) error {
	_, err := written.Seek(0, io.SeekStart)
	if err := cmp.Or(err, written.Sync()); err != nil { // dirty pages stay in the cache
		return err
	}
	return readMedium(to, written)
}

// readMedium evicts a file from the cache first. Network file systems and tmpfs may ignore that.
func readMedium(to io.Writer, from *os.File) error {
	_ = unix.Fadvise(int(from.Fd()), 0, 0, unix.FADV_DONTNEED)
	return copyBlocks(to, from)
}

// copyBlocks hides the ReadFrom and WriteTo of files, which would use a smaller buffer.
func copyBlocks(to io.Writer, from io.Reader) error {
	_, err := io.CopyBuffer(WriterFunc(to.Write), ReaderFunc(from.Read), make([]byte, BlockSize))
	return err
}

// renameNoReplace fails with fs.ErrExist if the name is taken. It is atomic unless the
// file system has neither RENAME_NOREPLACE (NFS) nor hard links. The rename comes first
// because a link raises no IN_MOVED_TO, and needs a permission of its own in AppArmor.
func renameNoReplace(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if err == nil || errors.Is(err, fs.ErrExist) {
		return err
	}
	if err = os.Link(from, to); err == nil {
		_ = os.Remove(from) // otherwise a later Add removes it
		return nil
	}
	if errors.Is(err, fs.ErrExist) {
		return err
	}
	if _, err := os.Lstat(to); !errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(err, fs.ErrExist)
	}
	return os.Rename(from, to)
}
