// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"regexp"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	blocks "github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// blobFS is the file system that Pebble uses. It works around Pebble's handling
// of errors in blob files, which hold the separated records, and in the store's
// directory.
//
// Pebble panics without naming the file if the footer of a blob file is
// corrupt, if a write fails, or if a block is unreadable while the file is
// rewritten. blobFS reports a corrupt footer as a disk error. In the other two
// cases it calls halt, and Pebble never sees the error. It does the same if the
// directory cannot be synced, which makes Pebble panic, too.
type blobFS struct {
	vfs.FS
	dir  string      // of the store
	halt func(error) // does not return

	rewriting sync.Map // names of the blob files being rewritten
}

func (r *blobFS) setRewriting(file fmt.Stringer, begins bool) {
	if name := file.String() + ".blob"; begins {
		r.rewriting.Store(name, true)
	} else {
		r.rewriting.Delete(name)
	}
}

func (r *blobFS) Unwrap() vfs.FS { return r.FS }

func isBlob(name string) bool { return path.Ext(name) == ".blob" }

func (r *blobFS) Open(name string, o ...vfs.OpenOption) (vfs.File, error) {
	if isBlob(name) {
		if err := r.check(name); err != nil {
			return nil, err
		}
	}
	f, err := r.FS.Open(name, o...)
	if err != nil || !isBlob(name) {
		return f, err
	}
	return blobReader{f, name, r}, nil
}

func (r *blobFS) check(name string) error {
	f, err := r.FS.Open(name)
	if err != nil {
		return err
	}
	file, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	_, err = blob.NewFileReader(context.Background(), file, blob.FileReaderOptions{})
	if pebble.IsCorruptionError(err) {
		err = corruptFileError{fmt.Errorf("corrupt file %s: %v", name, err)} // not %w: Pebble panics over a corruption error
	}
	return errors.Join(err, file.Close())
}

func (r *blobFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := r.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	f, err := r.FS.Create(name, category)
	if err != nil || !isBlob(name) {
		return f, err
	}
	return haltingFile{f, name, r.halt}, nil
}

func (r *blobFS) Remove(name string) error {
	if err := r.syncBeforeMarker(name); err != nil {
		return err
	}
	return r.FS.Remove(name)
}

func (r *blobFS) OpenDir(name string) (vfs.File, error) {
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
	fs   *blobFS
}

func (f blobReader) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if _, rewriting := f.fs.rewriting.Load(path.Base(f.name)); !rewriting {
		return n, err
	}
	if err == nil {
		err = f.verifyBlock(p, at)
	}
	if err != nil {
		f.fs.halt(asCorruptFile(fmt.Errorf("rewrite %s: %w", f.name, err)))
	}
	return n, err
}

func (f blobReader) verifyBlock(p []byte, at int64) error {
	info, err := f.Stat()
	if err != nil || at+int64(len(p)) == info.Size() {
		return err
	}
	return blocks.ValidateChecksum(blocks.ChecksumTypeCRC32c, p, blocks.Handle{Offset: uint64(at), Length: uint64(len(p) - blocks.TrailerLen)})
}

var numberInError = regexp.MustCompile(`pebble: file (\d+)`)

// nameDamagedBlob turns Pebble's corruption error into an ErrCorruptFile. It adds
// the path of a blob file, for which Pebble gives only the number.
func (s *Store) nameDamagedBlob(err error) error {
	if !pebble.IsCorruptionError(err) {
		return err
	}
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		return asCorruptFile(fmt.Errorf("corrupt file %s: %w", info.Path, info.Details)) // err's text ends with a placeholder for info
	}
	damaged := "a file in " + s.dir
	if number := numberInError.FindStringSubmatch(err.Error()); number != nil {
		damaged = path.Join(s.dir, number[1]+".blob")
	}
	return asCorruptFile(fmt.Errorf("%s is corrupt: %w", damaged, err))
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
	case err == nil, errors.Is(err, errCompactionTooLarge): // see guardedFile.Write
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

// valueSeparation stores records of at least the given size in blob files, each
// sorted by key. Pebble's compactions then rewrite keys and leave records where
// they are, which more than halves the bytes written per put. A range read
// opens as many blob files as overlap; beyond MaxBlobReferenceDepth a
// compaction rewrites the records as well.
func (s *Store) valueSeparation(bytes int) func() pebble.ValueSeparationPolicy {
	return func() pebble.ValueSeparationPolicy {
		garbage := 0.2 // of all records; above it Pebble rewrites the blob files with the most garbage
		if s.space.short.Load() {
			garbage = 0.01
		}
		return pebble.ValueSeparationPolicy{
			Enabled:               true,
			MinimumSize:           bytes,
			MaxBlobReferenceDepth: 32,
			TargetGarbageRatio:    garbage,
			RewriteMinimumAge:     math.MinInt64, // also files that a wrong clock has dated in the future
		}
	}
}
