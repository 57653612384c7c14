// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// largeRecords counts the keys in spaceLarge, and checks that each has a head and each head a record.
func largeRecords(t *testing.T, s *Store) (records int) {
	t.Helper()
	it, err := s.source().newIter(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer it.Close()
	heads := 0
	for ok := it.First(); ok; ok = it.Next() {
		switch it.Key()[0] {
		case spaceLarge:
			records++
		case spaceKeys:
			h, err := it.head()
			if err != nil {
				t.Fatal(err)
			}
			if !h.large {
				continue
			}
			heads++
			r, err := it.whole(h)
			if err != nil || !bytes.Equal(r.WithoutValue(), h.record) || r.Size() != h.size() || r.ValueLen() != h.valueSize() {
				t.Fatalf("the head %+v has the record %.80q, %v", h, r, err)
			}
		}
	}
	if heads != records {
		t.Fatalf("%d heads, but %d large records", heads, records)
	}
	return records
}

func TestLargeRecord_ReadsLikeOneOfAnOlderFormat(t *testing.T) {
	value := compressible(rand.New(rand.NewPCG(1, 1)), 32*largeValueBytes)
	for _, put := range []func(*Txn){
		func(txn *Txn) { txn.Put([]byte("k"), value, -7) },
		func(txn *Txn) { txn.PutCompressed([]byte("k"), compressed.Compress(value), -7) },
	} {
		for name := range readers {
			want, wantErr := readAfter(t, name, put)
			got, err := readAfter(t, name, func(txn *Txn) {
				txn.batch.Upgrade(FormatHeads)
				put(txn)
			})
			if err != nil || wantErr != nil || got != want {
				t.Errorf("%s: %.80q, %v; want %.80q, %v", name, got, err, want, wantErr)
			}
		}
	}
}

func TestLargeRecord_NeedsItsFormat(t *testing.T) {
	s := newStore(t)
	for want, format := range []int64{FormatCompressed, FormatHeads, FormatCompressed} { // a store never goes back
		commit(t, s, func(txn *Txn) {
			txn.batch.Upgrade(format)
			txn.Put([]byte("k"), make([]byte, largeValueBytes), 0)
			txn.Put(make([]byte, 2*largeValueBytes), []byte("only the key is large"), 0)
		})
		if got := largeRecords(t, s); got != want {
			t.Errorf("%d large records after format %d, want %d", got, format, want)
		}
	}
	compactBesideReaders(t, s, s.Revision())
	if got := largeRecords(t, s); got != 1 {
		t.Errorf("%d large records after a compaction, want 1", got)
	}
}

func TestLargeRecord_IsReadOnlyForItsValue(t *testing.T) {
	const keys, valueBytes = 32, 64 << 10 // less than half of the first memtable, so only Flush flushes
	ranged := func(o ReadOptions) func(*Store) error {
		return func(s *Store) error { _, err := s.Range(everything, o); return err }
	}
	written := func(write func(*Txn)) func(*Store) error {
		return func(s *Store) error { commit(t, s, write); return nil }
	}
	const descend = pb.RangeRequest_DESCEND
	cases := map[string]struct {
		values int
		read   func(*Store) error
	}{
		"keys only":        {0, ranged(ReadOptions{KeysOnly: true})},
		"the last keys":    {2, ranged(ReadOptions{Limit: 2, SortOrder: descend})},
		"the newest keys":  {2, ranged(ReadOptions{Limit: 2, SortOrder: descend, SortTarget: pb.RangeRequest_MOD})},
		"changed since":    {1, ranged(ReadOptions{MinMod: keys + 1})},
		"all":              {keys, ranged(ReadOptions{})},
		"a put":            {0, written(func(txn *Txn) { txn.Put(leaseKey(1), nil, 0) })},
		"a delete":         {0, written(func(txn *Txn) { txn.Delete(everything, false) })},
		"a large delete":   {0, written(func(txn *Txn) { txn.DeleteKeys(everything, func([]byte, int64) {}) })},
		"in a transaction": {0, written(func(txn *Txn) { _, _ = txn.Range(everything, ReadOptions{KeysOnly: true}) })},
		"a compare": {0, func(s *Store) error {
			return s.Visit(everything, 0, func(k Visited) error { _, _, err := k.Head(); return err })
		}},
	}
	for name, c := range cases {
		var reads atomic.Int64
		s, err := Open(Options{Dir: "db", FS: errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileReadAt && isBlob(op.Path) {
				reads.Add(1)
			}
			return nil
		}))})
		if err != nil {
			t.Fatal(err)
		}
		for i := range keys {
			commit(t, s, func(txn *Txn) {
				txn.batch.Upgrade(FormatHeads)
				txn.Put(leaseKey(i), compressible(rand.New(rand.NewPCG(1, 1)), valueBytes), 7)
			})
		}
		if err := errors.Join(s.Flush(), c.read(s)); err != nil {
			t.Fatal(err)
		}
		const perFile = 4 // footer, index and properties; the memtables that were flushed are one file
		if got := int(reads.Load()); got < c.values || got > c.values+perFile {
			t.Errorf("%s: %d reads of blob files for %d values", name, got, c.values)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLargeRecord_IsCorruptIfItIsMissing(t *testing.T) {
	var fatal error
	s, err := Open(Options{Dir: "db", FS: vfs.NewMem(), Fatal: func(err error) { fatal = err }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for range 2 { // the older version must not take its place
		commit(t, s, func(txn *Txn) {
			txn.batch.Upgrade(FormatHeads)
			txn.Put([]byte("k"), make([]byte, largeValueBytes), 0)
		})
	}
	if err := s.db.Delete(appendLargeKey(nil, []byte("k"), s.Revision()), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Range(everything, ReadOptions{}); !errors.Is(err, ErrFailed) || !errors.Is(fatal, codec.ErrCorrupt) {
		t.Errorf("the read returned %v, and the store failed with %v", err, fatal)
	}
}

// corruptFilter flips a bit in the Bloom filter of a table.
func corruptFilter(t *testing.T, table string, o sstable.ReaderOptions) {
	t.Helper()
	data, err := os.ReadFile(table)
	if err != nil {
		t.Fatal(err)
	}
	r, err := sstable.NewMemReader(data, o)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	layout, err := r.Layout()
	if err != nil {
		t.Fatal(err)
	}
	data[layout.Filter[0].Offset] ^= 1
	if err := os.WriteFile(table, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestLargeRecord_IsSalvagedDespiteACorruptFilter(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	commit(t, s, func(txn *Txn) {
		txn.batch.Upgrade(FormatHeads)
		txn.Put([]byte("k"), make([]byte, largeValueBytes), 0)
	})
	key := appendLargeKey(nil, []byte("k"), s.Revision())
	value, err := s.db.Read(key)
	if err := errors.Join(err, s.Flush(), s.db.Set(key, value, pebble.NoSync)); err != nil { // in a table of its own
		t.Fatal(err)
	}
	readerOptions := s.db.Options.MakeReaderOptions()
	if err := errors.Join(s.Flush(), s.Close(), os.WriteFile(filepath.Join(dir, SalvageFile), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil || len(tables) != 2 {
		t.Fatalf("tables %q, %v", tables, err)
	}
	corruptFilter(t, tables[1], readerOptions)
	s, err = Open(Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	v, whole, err := s.SalvageView(t.Context(), func(r Range) { t.Errorf("%q is lost", r.Key) })
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	if err := v.Changes(func(Change) error { return nil }); err != nil || !whole {
		t.Errorf("whole: %t, %v", whole, err)
	}
}
