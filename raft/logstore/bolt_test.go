// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// An older version uses raft-boltdb alone, and leaves a checksum that no longer applies.
func TestBoltStore_AlternatesWithAnOlderVersion(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log.db")
	var want []*hraft.Log
	for round := range uint64(6) {
		var s interface {
			Store
			StableStore
		}
		var err error
		if round%2 == 0 {
			s, err = openBoltStore(path)
		} else {
			s, err = OpenBolt(path)
		}
		must(t, err)
		if term, err := s.GetUint64([]byte("term")); term != round || (err != nil) != (round == 0) {
			t.Errorf("round %d: term %d, %v", round, term, err)
		}
		for _, l := range want {
			var got hraft.Log
			must(t, s.GetLog(l.Index, &got))
			got.AppendedAt = got.AppendedAt.UTC()
			if !reflect.DeepEqual(&got, l) {
				t.Errorf("round %d: %+v, want %+v", round, got, l)
			}
		}
		l := entry(round+1, strings.Repeat("x", 3000))
		l.Type, l.Extensions, l.AppendedAt = hraft.LogBarrier, []byte{1, 2}, time.Unix(1e9, 5).UTC()
		want = append(want, l)
		must(t, s.StoreLog(l))
		must(t, s.SetUint64([]byte("term"), round+1))
		must(t, s.Close())
	}
}

func TestBoltStore_ReopensAfterDeletingManyPages(t *testing.T) {
	for _, c := range []struct{ from, to, first, last uint64 }{{1, 900, 901, 1000}, {101, 1000, 1, 100}, {1, 1000, 0, 0}} {
		path := filepath.Join(t.TempDir(), "log.db")
		log := open(t, BoltDB, path)
		var logs []*hraft.Log
		for index := range uint64(1000) {
			logs = append(logs, entry(index+1, strings.Repeat("x", 1000)))
		}
		must(t, log.StoreLogs(logs))
		must(t, log.DeleteRange(c.from, c.to))
		closeStore(t, log)
		log = open(t, BoltDB, path)
		first, err := log.FirstIndex()
		must(t, err)
		if last, err := log.LastIndex(); first != c.first || last != c.last || err != nil {
			t.Errorf("%+v: entries %d to %d, %v", c, first, last, err)
		}
		closeStore(t, log)
	}
}

// wantChecksumRefusal changes each copy of a text in a bolt file, and opens it twice.
func wantChecksumRefusal(t *testing.T, path, text string, open func() error) {
	t.Helper()
	data := bytes.ReplaceAll(readFile(t, path), []byte(text), []byte(strings.ToUpper(text)))
	must(t, os.WriteFile(path, data, 0o600))
	for range 2 {
		if err := open(); err == nil || !strings.Contains(err.Error(), "does not match its checksum") {
			t.Fatalf("open: %v, want a checksum mismatch", err)
		}
		if !bytes.Equal(readFile(t, path), data) {
			t.Fatal("the refused file was changed")
		}
	}
}

func reopenBolt(path string) error {
	s, err := openBoltStore(path)
	if err != nil {
		return err
	}
	return s.Close()
}

func TestBoltStore_KeepsItsChecksumWithConcurrentWriters(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log.db")
	s, err := openBoltStore(path)
	must(t, err)
	stored := make(chan uint64, 100)
	var wg sync.WaitGroup
	wg.Go(func() {
		for index := range stored {
			if err := s.DeleteRange(0, index/2); err != nil {
				t.Error(err)
			}
		}
	})
	for index := range uint64(cap(stored)) {
		if err := s.StoreLog(entry(index+1, fmt.Sprint("entry ", index+1, strings.Repeat(".", 1000)))); err != nil {
			t.Error(err)
		}
		stored <- index
	}
	close(stored)
	wg.Wait()
	must(t, s.Close())
	wantChecksumRefusal(t, path, "entry 100", func() error { return reopenBolt(path) })
}

// The checksum does not cover the first leaf. It covers the root's copy of the first
// key, with which the page check compares the leaf.
func TestBoltStore_KeepsTheFirstIndexOfALongLog(t *testing.T) {
	const first = 0x1235
	path := filepath.Join(t.TempDir(), "log.db")
	log := open(t, BoltDB, path)
	var logs []*hraft.Log
	for i := range uint64(1000) {
		logs = append(logs, entry(first-101+i, strings.Repeat("x", 1000)))
	}
	must(t, errors.Join(log.StoreLogs(logs), log.DeleteRange(0, first-1), log.Close()))
	data, sum := readFile(t, path), readFile(t, path+checksumSuffix)
	key := binary.BigEndian.AppendUint64(nil, first)
	for at := range data {
		for bit := 0; bit < 2 && bytes.HasPrefix(data[at:], key); bit++ { // one lowers the key, one raises it
			flipped := bytes.Clone(data)
			flipped[at+7] ^= 1 << bit
			must(t, errors.Join(os.WriteFile(path, flipped, 0o600), os.WriteFile(path+checksumSuffix, sum, 0o600)))
			if s, err := openBoltStore(path); err == nil {
				if got, err := s.FirstIndex(); got != first {
					t.Errorf("bit %d of byte %d: the first index is %d, %v", bit, at+7, got, err)
				}
				must(t, s.Close())
			}
		}
	}
}

// A long list has pages of its own. Load alone must add the checksum.
func TestBoltMeta_ProtectsTheListOfAnOlderVersion(t *testing.T) {
	dir := t.TempDir()
	var older metadb.BoltMetaDB
	_, err := older.Load(dir)
	must(t, err)
	must(t, older.CommitState(types.PersistentState{Segments: make([]types.SegmentInfo, 100)}))
	must(t, older.Close())
	load := func() error {
		var m boltMeta
		_, err := m.Load(dir)
		return errors.Join(err, m.Close())
	}
	must(t, load())
	wantChecksumRefusal(t, filepath.Join(dir, metadb.FileName), "Codec", load)
}

func TestBoltStore_OpensWithALapsedChecksum(t *testing.T) {
	for name, lapse := range map[string]func(sum string, older []byte) error{
		"missing":   func(sum string, _ []byte) error { return os.Remove(sum) },
		"empty":     func(sum string, _ []byte) error { return os.Truncate(sum, 0) },
		"cut short": func(sum string, _ []byte) error { return os.Truncate(sum, 10) },
		"zeros":     func(sum string, _ []byte) error { return os.WriteFile(sum, make([]byte, 512), 0o600) },
		"older":     func(sum string, older []byte) error { return os.WriteFile(sum, older, 0o600) },
		"newer": func(sum string, _ []byte) error {
			return os.WriteFile(sum, boltChecksum{transaction: 100}.encode(), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "stable.db")
			s, err := openBoltStore(path)
			must(t, err)
			older := readFile(t, path+checksumSuffix)
			must(t, errors.Join(s.Set([]byte("vote"), []byte("candidate")), s.Close()))
			must(t, lapse(path+checksumSuffix, older))
			must(t, reopenBolt(path))
			wantChecksumRefusal(t, path, "candidate", func() error { return reopenBolt(path) })
		})
	}
}

func TestBoltStore_WorksWithoutWritingItsChecksum(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stable.db")
	must(t, os.Mkdir(path+checksumSuffix, 0o700)) // fails each read and write
	s, err := openBoltStore(path)
	must(t, err)
	must(t, errors.Join(s.SetUint64([]byte("term"), 1), s.Close()))
	must(t, reopenBolt(path))
}

func TestBoltStore_OpensAfterACrashDuringItsCreation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stable.db")
	must(t, os.WriteFile(path+".tmp", make([]byte, 5000), 0o600))
	must(t, reopenBolt(path))
}

// raft-boltdb would create an empty bucket, and the member would forget its vote.
func TestBoltStore_RefusesAMissingBucketWithoutAChecksum(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stable.db")
	must(t, errors.Join(reopenBolt(path), os.Remove(path+checksumSuffix)))
	must(t, os.WriteFile(path, bytes.ReplaceAll(readFile(t, path), []byte("conf"), []byte("cong")), 0o600))
	if err := reopenBolt(path); err == nil {
		t.Error("the file was opened")
	}
}

func FuzzBoltChecksum(f *testing.F) {
	f.Add(boltChecksum{7, 9}.encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		if c, intact := decodeChecksum(data); intact && !bytes.HasPrefix(data, c.encode()) {
			t.Errorf("%x was decoded as %+v", data, c)
		}
	})
}

// bbolt must be able to read whatever checkPages accepts.
func FuzzBoltPages(f *testing.F) {
	const pageSize = 1024
	path := filepath.Join(f.TempDir(), "seed.db")
	s, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{PageSize: pageSize}})
	must(f, err)
	for index := range uint64(8) {
		must(f, s.StoreLog(entry(index+1, strings.Repeat("x", 200))))
	}
	must(f, s.Close())
	f.Add(readFile(f, path))
	f.Fuzz(func(t *testing.T, data []byte) {
		_, sumErr := sumPages(bytes.NewReader(data), int64(len(data)), pageSize)
		if checkPages(bytes.NewReader(data), int64(len(data)), pageSize) != nil {
			return
		}
		must(t, sumErr)
		path := filepath.Join(t.TempDir(), "log.db")
		must(t, os.WriteFile(path, data, 0o600))
		if s, err := openBoltStore(path); err == nil {
			must(t, s.Close())
		}
	})
}
