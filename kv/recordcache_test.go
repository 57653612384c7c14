// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/kv/internal/cache"
)

const beyondHead = 256 // the size of a value that the cache keeps only after a read

// limitRecordCache gives a new store the smallest cache, which holds 256 short records.
func limitRecordCache(s *Store) { s.recordCache = cache.NewRecords(1) }

func leaseKey(i int) []byte { return fmt.Appendf(nil, "/registry/leases/kube-node-lease/node-%07d", i) }

// Each revision changes one of a few keys, in turn, and some revisions delete
// theirs. So the expected result follows from the revision in the response.
func TestRecordCache_ReadsMatchTheRevision(t *testing.T) {
	t.Run("small records", func(t *testing.T) { testReadsOfRevisions(t, 5) })
	t.Run("records that evict each other", func(t *testing.T) { testReadsOfRevisions(t, cache.MaxRecord-100) })
	t.Run("large records", func(t *testing.T) { testReadsOfRevisions(t, cache.MaxRecord) })
}

func testReadsOfRevisions(t *testing.T, valueBytes int) {
	const keys, revisions = 7, 3000
	name := func(i int64) []byte { return fmt.Append(nil, "key", i) }
	deletes := func(rev int64) bool { return rev%5 == 0 }
	check := func(s *Store, i int64) error {
		r, err := s.Range(Range{Key: name(i)}, ReadOptions{FramesOnly: true})
		if err != nil {
			return err
		}
		want := r.Revision - (r.Revision-i+keys)%keys // the newest revision that changed the key
		if want < 2 || deletes(want) {
			want = 0
		}
		var got int64
		if len(r.Records) > 0 {
			got = r.Records[0].ModRevision()
		}
		if got != want || r.Count != int64(len(r.Records)) {
			return fmt.Errorf("at revision %d key %d is of revision %d, %d of them; want %d", r.Revision, i, got, r.Count, want)
		}
		return nil
	}
	s := newStore(t)
	limitRecordCache(s)
	var readers errgroup.Group
	for range 3 {
		readers.Go(func() error {
			for s.Revision() < revisions {
				if err := check(s, rand.Int64N(keys)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	for rev := int64(2); rev <= revisions; rev++ {
		b := s.NewBatch()
		txn := b.Begin()
		if key := name(rev % keys); deletes(rev) {
			txn.Put(key, nil, 0)
			txn.Delete(Range{Key: key}, false)
		} else {
			txn.Put(key, make([]byte, valueBytes), 0)
		}
		txn.End()
		if err := b.Commit(uint64(rev)); err != nil {
			t.Fatal(err)
		}
		b.Close()
		if rev%1000 == 0 {
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := readers.Wait(); err != nil {
		t.Error(err)
	}
	for i := range int64(keys) {
		for range 2 { // first from Pebble, then from the cache
			if err := check(s, i); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestRecordCache_IsEmptyAfterARestore(t *testing.T) {
	stream := checkpoint(t, 10)
	s := oldStore(t, vfs.NewMem())
	defer s.Close()
	count := func(key string) int64 {
		r, err := s.Range(Range{Key: []byte(key)}, ReadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return r.Count
	}
	if count("old1") != 1 || count("new1") != 0 {
		t.Fatal("the old state is wrong")
	}
	if err := restore(s, bytes.NewReader(stream)); err != nil {
		t.Fatal(err)
	}
	if count("old1") != 0 || count("new1") != 1 {
		t.Error("a read returned a record from before the restore")
	}
}

// Large and small values of a few keys replace one another, and some batches are
// dropped. Each put and each delete finds the newest record with its lease, and
// Latest finds the value, too.
func TestRecordCache_FindsTheNewestRecord(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	s := newStore(t)
	limitRecordCache(s)
	newest := map[string]Record{}
	check := func(key []byte, got Record) {
		t.Helper()
		want := newest[string(key)]
		if got.Version() != want.Version() || got.CreateRevision() != want.CreateRevision() || got.Lease() != want.Lease() {
			t.Fatalf("%s is %d.%d with lease %d, want %d.%d with lease %d", key,
				got.CreateRevision(), got.Version(), got.Lease(), want.CreateRevision(), want.Version(), want.Lease())
		}
	}
	for index := uint64(1); index <= 2000; {
		b := s.NewBatch()
		before := newest
		newest = map[string]Record{}
		maps.Copy(newest, before)
		for range 1 + random.IntN(3) {
			key, txn := fmt.Append(nil, "key", random.IntN(30)), b.Begin()
			switch random.IntN(4) {
			case 0:
				for _, removed := range txn.Delete(Range{Key: key}, false) {
					check(key, removed)
				}
				delete(newest, string(key))
			case 1:
				if got, _ := txn.Latest(key); !bytes.Equal(got, newest[string(key)]) {
					t.Fatalf("%s has a record of %d bytes, want %d", key, len(got), len(newest[string(key)]))
				}
			default:
				value := bytes.Repeat([]byte{byte(index)}, random.IntN(2)*beyondHead+random.IntN(9))
				lease := random.Int64N(3)
				old := txn.Put(key, value, lease)
				check(key, old)
				create, version := txn.Revision(), old.Version()+1
				if old != nil {
					create = old.CreateRevision()
				}
				newest[string(key)] = NewRecord(key, value, create, txn.Revision(), version, lease)
			}
			txn.End()
		}
		if random.IntN(10) == 0 {
			newest = before
		} else {
			if err := b.Commit(index); err != nil {
				t.Fatal(err)
			}
			index++
		}
		b.Close()
		if random.IntN(50) == 0 {
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// Gets run while the cache takes the keys of a large commit.
func TestRecordCache_ShowsALargeCommitAtOnce(t *testing.T) {
	const keys, last = 5 << 10, 7 // a commit lets readers in after every 1024 keys
	s := newStore(t)
	var reader sync.WaitGroup
	defer reader.Wait()
	check := func(i int) {
		r, err := s.Range(Range{Key: leaseKey(i % keys)}, ReadOptions{})
		if exists := r.Revision%2 == 0; err != nil || exists != (r.Count == 1) || exists && r.Records[0].ModRevision() != r.Revision {
			t.Errorf("at revision %d: %x, %v", r.Revision, r.Records, err)
		}
	}
	reader.Go(func() {
		for i := 0; s.Revision() < last && !t.Failed(); i++ {
			check(i)
		}
	})
	for s.Revision() < last {
		commit(t, s, func(txn *Txn) {
			for i := range keys {
				txn.Put(leaseKey(i), []byte("v"), 0)
			}
		})
		for i := range keys {
			check(i) // fills the cache
		}
		commit(t, s, func(txn *Txn) {
			txn.Delete(everything, false)
			if r, err := txn.Range(everything, ReadOptions{}); err != nil || r.Count != 0 {
				t.Errorf("the transaction sees %d keys after its delete, %v", r.Count, err)
			}
		})
	}
	for i := 0; i < keys && !t.Failed(); i++ {
		check(i)
	}
}
