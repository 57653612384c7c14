// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/hashicorp/go-msgpack/v2/codec"
	hraft "github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// boltStore holds a log, or term and vote, in raft-boltdb's format. raft-boltdb
// itself cannot add a checksum to its transactions.
//
//	logs: index, 8 bytes big endian → hraft.Log in MessagePack
//	conf: key → value; numbers have 8 bytes, big endian
type boltStore struct {
	*boltFile
	msgpack codec.MsgpackHandle
}

var (
	logsBucket = []byte("logs")
	confBucket = []byte("conf")
)

func openBoltStore(path string) (*boltStore, error) {
	f, err := openBoltFile(path, logsBucket, confBucket)
	if err != nil {
		return nil, err
	}
	return &boltStore{boltFile: f}, nil
}

func (s *boltStore) FirstIndex() (uint64, error) { return s.index((*bbolt.Cursor).First) }

func (s *boltStore) LastIndex() (uint64, error) { return s.index((*bbolt.Cursor).Last) }

func (s *boltStore) index(seek func(*bbolt.Cursor) (key, value []byte)) (index uint64, err error) {
	err = s.db.View(func(tx *bbolt.Tx) (err error) {
		if key, _ := seek(tx.Bucket(logsBucket).Cursor()); key != nil {
			index, err = decodeUint64(key)
		}
		return err
	})
	return index, err
}

func (s *boltStore) GetLog(index uint64, l *hraft.Log) error {
	value, err := s.get(logsBucket, encodeUint64(index))
	if err != nil {
		return err
	}
	if value == nil {
		return hraft.ErrLogNotFound
	}
	return codec.NewDecoderBytes(value, &s.msgpack).Decode(l)
}

func (s *boltStore) StoreLog(l *hraft.Log) error { return s.StoreLogs([]*hraft.Log{l}) }

func (s *boltStore) StoreLogs(logs []*hraft.Log) error {
	return s.update(func(tx *bbolt.Tx) error {
		for _, l := range logs {
			var value []byte
			if err := codec.NewEncoderBytes(&value, &s.msgpack).Encode(l); err != nil {
				return err
			}
			if err := tx.Bucket(logsBucket).Put(encodeUint64(l.Index), value); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s *boltStore) DeleteRange(first, last uint64) error {
	return s.update(func(tx *bbolt.Tx) error {
		c := tx.Bucket(logsBucket).Cursor()
		for key, _ := c.Seek(encodeUint64(first)); key != nil; key, _ = c.Next() {
			if index, err := decodeUint64(key); err != nil || index > last {
				return err
			}
			if err := c.Delete(); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s *boltStore) Set(key, value []byte) error { return s.put(confBucket, key, value) }

func (s *boltStore) Get(key []byte) ([]byte, error) {
	value, err := s.get(confBucket, key)
	if err == nil && value == nil {
		return nil, raftboltdb.ErrKeyNotFound
	}
	return value, err
}

func (s *boltStore) SetUint64(key []byte, value uint64) error { return s.Set(key, encodeUint64(value)) }

func (s *boltStore) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	return decodeUint64(value)
}

func encodeUint64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func decodeUint64(b []byte) (uint64, error) {
	if len(b) != 8 {
		return 0, fmt.Errorf("corrupt: a number of %d bytes", len(b))
	}
	return binary.BigEndian.Uint64(b), nil
}

// boltMeta is raft-wal's list of segments, in raft-wal's format and with a checksum.
type boltMeta struct {
	file *boltFile // nil until Load
}

func (m *boltMeta) Load(dir string) (state types.PersistentState, err error) {
	if path := filepath.Join(dir, metadb.FileName); m.file == nil {
		if m.file, err = openBoltFile(path, []byte(metadb.MetaBucket), []byte(metadb.StableBucket)); err != nil {
			return state, err
		}
	}
	value, err := m.file.get([]byte(metadb.MetaBucket), []byte(metadb.MetaKey))
	if err != nil || value == nil {
		return state, err
	}
	if err := json.Unmarshal(value, &state); err != nil {
		return state, fmt.Errorf("%w: %w", types.ErrCorrupt, err)
	}
	if !m.file.verified { // the next change of the list may be weeks away
		err = m.CommitState(state)
	}
	return state, err
}

func (m *boltMeta) CommitState(state types.PersistentState) error {
	if m.file == nil {
		return metadb.ErrUnintialized
	}
	value, err := json.Marshal(state)
	if err != nil {
		return err
	}
	return m.file.put([]byte(metadb.MetaBucket), []byte(metadb.MetaKey), value)
}

// Term and vote have their own file.
func (*boltMeta) GetStable([]byte) ([]byte, error) { return nil, errors.ErrUnsupported }
func (*boltMeta) SetStable([]byte, []byte) error   { return errors.ErrUnsupported }

func (m *boltMeta) Close() error {
	if m.file == nil {
		return nil
	}
	file := m.file
	m.file = nil
	return file.Close()
}
