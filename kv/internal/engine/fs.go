// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// [FS] is the file system on which Pebble runs. Three wrappers lie between
// Pebble and the disk:
//
//	FS         reports the errors on which Pebble would panic, and orders the syncs of a marker
//	stepFS     counts the writes and syncs of flushes, so that a slow disk does not look hung
//	guardedFS  cancels a Pebble compaction before it fills the disk (SpaceGuard)
//
// [RemoveOrphans] frees the space that Pebble needs to open a store on a full disk. An
// [Overlay] takes the place of the disk for a store that is salvaged.
//
// The invariant: the wrappers add syncs and refuse writes, but never change the bytes of a
// file. [Open] installs them, and passes Pebble's events on.

// FS is the file system that Pebble uses. It works around Pebble's handling
// of errors in blob files, which hold the separated records, and in the store's
// directory.
//
// Pebble panics without naming the file if a blob file is missing or its footer is
// corrupt, if a write fails, or if a block is unreadable while the file is
// rewritten. FS reports the first two as a disk error. In the other two
// cases it calls halt, and Pebble never sees the error. It does the same if the
// directory cannot be synced, which makes Pebble panic, too.
type FS struct {
	vfs.FS
	dir  string      // the store's directory
	halt func(error) // does not return

	rewriting sync.Map // names of the blob files being rewritten
}

// WrapFS returns the file system for the store in the guard's directory, on the guard's disk.
// Flushes and commits raise steps. halt must not return.
func WrapFS(guard *SpaceGuard, steps *atomic.Uint64, halt func(error)) *FS {
	return &FS{FS: stepFS{guardedFS{guard.fs, guard}, steps}, dir: guard.dir, halt: halt}
}

// SetRewriting records that Pebble begins or has finished rewriting a blob file.
func (r *FS) SetRewriting(file fmt.Stringer, begins bool) {
	if name := file.String() + ".blob"; begins {
		r.rewriting.Store(name, true)
	} else {
		r.rewriting.Delete(name)
	}
}

func (r *FS) Unwrap() vfs.FS { return r.FS }

func isBlob(name string) bool { return path.Ext(name) == ".blob" }

// Open ignores the options for a blob file, because they turn the kernel's readahead off.
// Pebble's own readahead follows only five blob files, and a scan alternates between all.
func (r *FS) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	if !isBlob(name) {
		f, err := r.FS.Open(name, o...)
		if err != nil || path.Ext(name) != ".sst" {
			return f, err
		}
		return tableReader{f, name}, nil
	}
	if err := r.check(name); err != nil {
		return nil, err
	}
	f, err := r.openBlob(name)
	if err != nil {
		return nil, err
	}
	return blobReader{f, name, r}, nil
}

// openBlob hides fs.ErrNotExist from Pebble, which would panic.
func (r *FS) openBlob(name string) (vfs.File, error) {
	f, err := r.FS.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, MissingFile(name)
	}
	return f, err
}

func (r *FS) check(name string) error {
	f, err := r.openBlob(name)
	if err != nil {
		return err
	}
	file, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	_, err = blob.NewFileReader(context.Background(), file, blob.FileReaderOptions{})
	if pebble.IsCorruptionError(err) {
		// Not %w: Pebble panics over a corruption error.
		err = MarkFile(fmt.Errorf("corrupt file %s: %v", name, err))
	}
	return errors.Join(err, file.Close())
}

func (r *FS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := r.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	f, err := r.FS.Create(name, category)
	if err != nil || !isBlob(name) {
		return f, err
	}
	return haltingFile{f, name, r.halt}, nil
}

func (r *FS) Remove(name string) error {
	if err := r.syncBeforeMarker(name); err != nil {
		return err
	}
	return r.FS.Remove(name)
}

func (r *FS) OpenDir(name string) (vfs.File, error) {
	f, err := r.FS.OpenDir(name)
	if err != nil || name != r.dir {
		return f, err
	}
	return haltingFile{f, name, r.halt}, nil
}

// blobReader reads a blob file. Open has checked the footer already.
type blobReader struct {
	vfs.File
	name string
	fs   *FS
}

func (f blobReader) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if err == nil {
		err = verifyBlock(f.File, f.name, p, at)
	}
	if err == nil {
		return n, nil
	}
	if _, rewriting := f.fs.rewriting.Load(path.Base(f.name)); rewriting {
		f.fs.halt(MarkFile(fmt.Errorf("rewrite %s: %w", f.name, err)))
	}
	return n, err
}

// tableReader reads a table. Most of its blocks are small, but an index or a filter is not.
type tableReader struct {
	vfs.File
	name string
}

// smallBlock is the size up to which Pebble's search for a flipped bit takes a fraction of a second.
const smallBlock = 16 << 10

func (f tableReader) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if err == nil && len(p) > smallBlock {
		err = verifyBlock(f.File, f.name, p, at)
	}
	return n, err
}

// verifyBlock finds a mismatch before Pebble does, which would search the block for a flipped
// bit. That takes up to 327,680 checksums of the block. For a value of a megabyte, the reader is
// busy for many seconds and cannot be canceled, so a member that stops would give up waiting for
// it. Pebble reads one block with its trailer, or the footer.
func verifyBlock(f vfs.File, name string, p []byte, at int64) error {
	if len(p) >= 4 && matches(p[:len(p)-4], p[len(p)-4:]) {
		return nil
	}
	info, err := f.Stat()
	if err != nil || at+int64(len(p)) == info.Size() {
		return err
	}
	return MarkFile(fmt.Errorf("corrupt file %s: the block at byte %d does not match its checksum", name, at))
}

// haltingFile is a file whose failed writes stop the store.
type haltingFile struct {
	vfs.File
	name string
	halt func(error)
}

func (f haltingFile) checkWrite(err error) error {
	var named *fs.PathError
	switch {
	case err == nil, errors.Is(err, ErrCompactionTooLarge): // see guardedFile.Write
	case errors.As(err, &named):
		f.halt(err)
	default:
		f.halt(fmt.Errorf("write %s: %w", f.name, err))
	}
	return err
}

func (f haltingFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	return n, f.checkWrite(err)
}

func (f haltingFile) SyncTo(length int64) (bool, error) {
	all, err := f.File.SyncTo(length)
	return all, f.checkWrite(err)
}

func (f haltingFile) Sync() error     { return f.checkWrite(f.File.Sync()) }
func (f haltingFile) SyncData() error { return f.checkWrite(f.File.SyncData()) }
func (f haltingFile) Close() error    { return f.checkWrite(f.File.Close()) }

// syncBeforeMarker syncs the directory if name is a marker. Pebble creates a manifest and
// its marker, removes the old marker, and syncs once: a power loss could keep a later step
// without an earlier one.
func (r *FS) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(path.Base(name), ManifestMarker) || path.Dir(name) != path.Clean(r.dir) {
		return nil
	}
	return syncOpened(r.OpenDir(r.dir))
}
