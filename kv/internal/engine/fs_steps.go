// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// stepFS raises steps after each write and sync that a flush needs. A batch that finds
// all memtables full waits for a flush, which takes a dozen syncs: on a disk that
// needs seconds for each, the member is slow and not hung.
type stepFS struct {
	vfs.FS
	steps *atomic.Uint64
}

// CommitCategory marks the tables that a commit writes itself.
const CommitCategory = "commit"

func (f stepFS) Unwrap() vfs.FS { return f.FS }

func (f stepFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if err != nil || category != "pebble-memtable-flush" && category != "pebble-manifest" && category != CommitCategory {
		return file, err
	}
	f.steps.Add(1)
	return stepFile{file, f.steps}, nil
}

// OpenDir is called to sync a directory after a file was created in it.
func (f stepFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return stepFile{dir, f.steps}, nil
}

type stepFile struct {
	vfs.File
	steps *atomic.Uint64
}

func (f stepFile) after(err error) error {
	if err == nil {
		f.steps.Add(1)
	}
	return err
}

func (f stepFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	return n, f.after(err)
}

func (f stepFile) SyncTo(length int64) (bool, error) {
	all, err := f.File.SyncTo(length)
	return all, f.after(err)
}

func (f stepFile) Sync() error     { return f.after(f.File.Sync()) }
func (f stepFile) SyncData() error { return f.after(f.File.SyncData()) }
