// SPDX-License-Identifier: Apache-2.0

package kv

import "github.com/cockroachdb/pebble/v2/vfs"

// stepFS calls step after each write and sync that a flush needs. A batch that finds
// all memtables full waits for a flush, which takes a dozen syncs: on a disk that
// needs seconds for each, the member is slow and not hung.
type stepFS struct {
	vfs.FS
	step func()
}

// ingestCategory marks the tables that a commit writes itself.
const ingestCategory = "commit"

func (f stepFS) Unwrap() vfs.FS { return f.FS }

func (f stepFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if err != nil || category != "pebble-memtable-flush" && category != "pebble-manifest" && category != ingestCategory {
		return file, err
	}
	f.step()
	return stepFile{file, f.step}, nil
}

// OpenDir is called to sync a directory after a file was created in it.
func (f stepFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return stepFile{dir, f.step}, nil
}

type stepFile struct {
	vfs.File
	step func()
}

func (f stepFile) after(err error) error {
	if err == nil {
		f.step()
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
