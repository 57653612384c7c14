// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path/filepath"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/raft/logstore"
)

// fileStore is a store of package logstore. verify checks the entries of a log
// whose file has no checksums for them.
type fileStore interface {
	LiveFiles(verify func(index uint64, l *hraft.Log) error) []filesystem.DiskFile
}

// LiveFiles returns the files that a start or a read depends on now.
func (s *Store) LiveFiles() (files []filesystem.DiskFile) {
	if s.voteFiles != nil {
		files = s.voteFiles.LiveFiles(nil)
	}
	if s.logFiles != nil {
		verify := func(index uint64, l *hraft.Log) error { return s.Log.verify(index, l, l.Extensions) }
		files = append(files, s.logFiles.LiveFiles(verify)...)
	}
	if p := s.Snapshots.Newest(); p.Index > 0 { // it changes before the previous file is removed
		path := filepath.Join(s.Snapshots.dir, NewSnapshotMeta(p.Index, p.Term, hraft.Configuration{}, 0).ID+snapshotSuffix)
		files = append(files, filesystem.DiskFile{
			Path:   path,
			Verify: func(t filesystem.Throttle) error { return s.verifySnapshot(path, t) },
		})
	}
	if path := s.Installation.donePath; exists(s.config.Disk, path) {
		files = append(files, filesystem.DiskFile{Path: path, Verify: func(t filesystem.Throttle) error {
			if err := s.verifySnapshot(path, t); !errors.Is(err, fs.ErrNotExist) { // each installation uses the name again
				return err
			}
			return nil
		}})
	}
	return files
}

// locate adds the offset of the corrupt write to the error of an entry in a segment.
func (r *Log) locate(index uint64, err error) error {
	path := logstore.FileOf(r.path, index)
	store, ok := r.store.(fileStore)
	if !ok || path == r.path {
		return err
	}
	for _, f := range store.LiveFiles(nil) {
		if f.Path != path {
			continue
		}
		if where := f.Verify(func(int) error { return nil }); where != nil {
			if errors.Is(err, ErrFormat) { // a newer version writes valid frames, so the format byte is corrupt
				return fmt.Errorf("%v; %w", err, where)
			}
			return fmt.Errorf("%w; %v", err, where)
		}
	}
	return err
}

func (s *Store) verifySnapshot(path string, throttle filesystem.Throttle) error {
	f, err := s.config.Disk.OpenReader(filepath.Split(path))
	if err != nil {
		return err
	}
	return errors.Join(filesystem.ReadFromDisk(f, throttle, func(r io.ReaderAt) error {
		data, err := io.ReadAll(io.NewSectionReader(r, 0, math.MaxInt64))
		if err == nil {
			_, err = decodeSnapshot(data)
		}
		return err
	}), f.Close())
}
