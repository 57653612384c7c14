// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// An older version uses raft-boltdb, and leaves a checksum that no longer applies.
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
			if got.AppendedAt = got.AppendedAt.UTC(); !reflect.DeepEqual(&got, l) {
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

// The checksum is computed while the transaction still has emptied pages.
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

// bbolt must be able to read whatever checkPages accepts.
func FuzzBoltPages(f *testing.F) {
	const pageSize = 1024
	path := filepath.Join(f.TempDir(), "seed.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: pageSize})
	must(f, err)
	s := &boltStore{boltFile: &boltFile{db: db}}
	must(f, s.createBuckets([][]byte{logsBucket, confBucket}))
	for index := range uint64(8) {
		must(f, s.StoreLog(entry(index+1, strings.Repeat("x", 200))))
	}
	must(f, s.Close())
	f.Add(readFile(f, path))
	f.Fuzz(func(t *testing.T, data []byte) {
		if checkPages(bytes.NewReader(data), int64(len(data)), pageSize) != nil {
			return
		}
		path := filepath.Join(t.TempDir(), "log.db")
		must(t, os.WriteFile(path, data, 0o600))
		if s, err := openBoltStore(path); err == nil {
			must(t, s.Close())
		}
	})
}
