// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"os"
	"path/filepath"

	hraft "github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/filesystem"
)

// Disk is the file system under the files of package raft. A simulation replaces
// the operating system's by one in memory. A missing file is an fs.ErrNotExist.
type Disk interface {
	types.VFS // for the segments of the log, and to list a directory

	// MkdirAll makes the directories that it creates durable.
	MkdirAll(path string) error
	Size(path string) (int64, error)
	ReadFile(path string) ([]byte, error)

	// WriteFile, Rename and Remove are atomic, and durable when they return. Remove
	// accepts a missing file.
	WriteFile(path string, data []byte) error
	Rename(from, to string) error
	Remove(path string) error
	// SyncDir makes the names in a directory durable.
	SyncDir(path string) error

	// OpenStable opens the store for term and vote.
	OpenStable(path string) (StableStore, error)
	// NewMetaStore returns the store for raft-wal's list of segments.
	NewMetaStore() types.MetaStore
}

// StableStore keeps the term and the vote.
type StableStore interface {
	hraft.StableStore
	Close() error
}

// OS is the operating system's disk.
type OS struct{ fs.FS }

var _ Disk = (*OS)(nil)

// Create creates a segment. On a nearly full disk it is sparse: the member needs the
// last free space to start, and to apply deletes.
func (o *OS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	allocate := size
	if free, _, err := filesystem.Space(dir); err == nil && uint64(free) < 2*size {
		allocate = 0
	}
	f, err := o.FS.Create(dir, name, allocate)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, name)
	if allocate < size {
		if err := os.Truncate(path, int64(size)); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	return newDataFile(f, path)
}

// OpenWriter opens a segment that exists.
func (o *OS) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := o.FS.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	return newDataFile(f, filepath.Join(dir, name))
}

func (*OS) MkdirAll(path string) error { return durable.MkdirAll(path) }

func (*OS) Size(path string) (int64, error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

func (*OS) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }

func (*OS) WriteFile(path string, data []byte) error { return durable.WriteFile(path, data) }

func (*OS) Rename(from, to string) error { return durable.Rename(from, to) }

func (*OS) Remove(path string) error { return durable.Remove(path) }

func (*OS) SyncDir(path string) error { return durable.SyncDir(path) }

func (*OS) OpenStable(path string) (StableStore, error) {
	s, err := openBoltStore(path)
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (*OS) NewMetaStore() types.MetaStore { return new(boltMeta) }
