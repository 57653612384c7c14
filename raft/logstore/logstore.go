// SPDX-License-Identifier: Apache-2.0

// Package logstore opens the files of the raft log, the term and the vote.
//
//	Open       → raft-wal (wal.go) or raft-boltdb (bolt.go) → segments or one bolt file
//	OpenStable → raft-boltdb                                → term and vote
//
// The invariant: an entry whose write returned nil is on the disk, and is read
// again after any crash. Both libraries break it in places, or stop the process
// instead of returning an error. This package corrects that, with the reason
// beside each correction. A corrupt file is refused and left as it is (segment.go,
// boltfile.go). Package raft/internal/storage adds the checksums of entries, and stops
// the member after a failed write.
package logstore

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// Kinds of log stores.
const (
	WAL    = "wal"
	BoltDB = "boltdb"
)

// Store is the raft log on disk.
type Store interface {
	hraft.LogStore
	io.Closer
}

// Options say which log store to open.
type Options struct {
	Kind        string // WAL or BoltDB
	Path        string // of a directory for WAL, of a file for BoltDB; made if missing
	SegmentSize int    // of a WAL, in bytes; 0: raft-wal's default
	Disk        Disk   // of a WAL; nil: OS
	Logger      hclog.Logger
}

// Open opens a log store. Its errors name the file that is corrupt.
func Open(o Options) (Store, error) {
	if o.Disk == nil {
		o.Disk = new(OS)
	}
	if o.Kind != BoltDB {
		return openWAL(o)
	}
	s, err := openBoltStore(o.Path)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// lockTimeout is how long another process may hold a bolt file.
const lockTimeout = time.Second

// OpenBolt opens a bolt file with raft-boltdb alone, as older versions do: it neither
// checks the file nor updates its checksum. [Open] and [OS.OpenStable] do both.
func OpenBolt(path string) (*raftboltdb.BoltStore, error) {
	var s *raftboltdb.BoltStore
	err := CatchPanic(func() (err error) {
		s, err = raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: boltOptions(), MsgpackUseNewTimeFormat: true})
		return err
	})
	return s, openError(path, err)
}

func boltOptions() *bbolt.Options {
	return &bbolt.Options{Timeout: lockTimeout, FreelistType: bbolt.FreelistMapType, NoFreelistSync: true}
}

func openError(path string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, bbolterrors.ErrTimeout):
		return fmt.Errorf("open %s: in use by another process, which must be stopped first: %w", path, err)
	}
	return fmt.Errorf("open %s: %w", path, err)
}

// CatchPanic returns a panic of do as an error, and so a read beyond the end of
// a file that was cut short: this is how bbolt reports a corrupt file.
func CatchPanic(do func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("corrupt or unusable: %v", p)
		}
	}()
	return do()
}

// FileOf returns the file that has, or should have, an entry of the log at
// path: raft-wal names its segments by their first index.
func FileOf(path string, index uint64) string {
	names, err := filepath.Glob(filepath.Join(path, "*.wal"))
	if err != nil || len(names) == 0 {
		return path
	}
	slices.Sort(names)
	file := path
	for _, name := range names {
		var first, id uint64
		if _, err := fmt.Sscanf(filepath.Base(name), "%020d-%016x.wal", &first, &id); err == nil && first <= index {
			file = name
		}
	}
	return file
}
