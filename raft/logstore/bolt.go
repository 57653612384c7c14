// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	hraft "github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"

	"github.com/cleatd/cleat/internal/durable"
)

// boltStore is raft-boltdb with a checksum. It holds a log, or term and vote.
type boltStore struct {
	*raftboltdb.BoltStore
	file *boltFile
}

// openBoltStore checks the file first, because raft-boltdb writes to it at once.
func openBoltStore(path string) (*boltStore, error) {
	file, err := checkBoltFile(path, "logs", "conf")
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := createBoltStore(path); err != nil {
			return nil, fmt.Errorf("create %s: %w", path, err)
		}
	}
	s := &boltStore{file: file}
	err = file.write(func() (err error) {
		s.BoltStore, err = OpenBolt(path)
		return err
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// createBoltStore creates a file atomically: a torn one would look corrupt.
func createBoltStore(path string) error {
	if err := os.RemoveAll(path + ".tmp"); err != nil {
		return err
	}
	s, err := OpenBolt(path + ".tmp")
	if err != nil {
		return err
	}
	if err := s.Close(); err != nil {
		return err
	}
	return durable.Rename(path+".tmp", path)
}

func (s *boltStore) StoreLog(l *hraft.Log) error { return s.StoreLogs([]*hraft.Log{l}) }

func (s *boltStore) StoreLogs(logs []*hraft.Log) error {
	return s.file.write(func() error { return s.BoltStore.StoreLogs(logs) })
}

func (s *boltStore) DeleteRange(first, last uint64) error {
	return s.file.write(func() error { return s.BoltStore.DeleteRange(first, last) })
}

func (s *boltStore) Set(key, value []byte) error {
	return s.file.write(func() error { return s.BoltStore.Set(key, value) })
}

func (s *boltStore) SetUint64(key []byte, value uint64) error {
	return s.file.write(func() error { return s.BoltStore.SetUint64(key, value) })
}

func (s *boltStore) Close() error { return s.file.close(s.BoltStore) }

// boltMeta is raft-wal's list of segments with a checksum. raft-wal creates its file
// atomically.
type boltMeta struct {
	metadb.BoltMetaDB
	file *boltFile // nil until Load
}

func (m *boltMeta) Load(dir string) (state types.PersistentState, err error) {
	if m.file == nil {
		m.file, err = checkBoltFile(filepath.Join(dir, metadb.FileName), metadb.MetaBucket, metadb.StableBucket)
		if err != nil {
			return state, err
		}
	}
	// A lapsed checksum is renewed now: the next change of the list may be weeks away.
	err = m.file.write(func() (err error) {
		state, err = m.BoltMetaDB.Load(dir)
		return err
	})
	return state, err
}

func (m *boltMeta) CommitState(state types.PersistentState) error {
	return m.write(func() error { return m.BoltMetaDB.CommitState(state) })
}

func (m *boltMeta) SetStable(key, value []byte) error {
	return m.write(func() error { return m.BoltMetaDB.SetStable(key, value) })
}

func (m *boltMeta) write(commit func() error) error {
	if m.file == nil {
		return metadb.ErrUnintialized
	}
	return m.file.write(commit)
}

func (m *boltMeta) Close() error {
	if m.file == nil {
		return nil
	}
	return m.file.close(&m.BoltMetaDB)
}
