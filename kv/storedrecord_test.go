// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv/internal/cache"
)

// compressible returns a value that shrinks to about a quarter.
func compressible(r *rand.Rand, size int) []byte {
	value := make([]byte, size)
	for i := range size / 4 {
		value[i] = byte(r.Int())
	}
	return value
}

// commit commits one transaction as the next log entry.
func commit(t testing.TB, s *Store, write func(*Txn)) {
	t.Helper()
	b := s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	write(txn)
	txn.End()
	if err := b.Commit(s.AppliedIndex() + 1); err != nil {
		t.Fatal(err)
	}
}

// readers read the key k in every way that returns its value or a hash of it.
var readers = map[string]func(*Store, *View) (any, error){
	"get": func(s *Store, _ *View) (any, error) {
		r, err := s.Range(Range{Key: []byte("k")}, ReadOptions{})
		return r.Records, err
	},
	"range":   func(_ *Store, v *View) (any, error) { return v.Range(everything, ReadOptions{}) },
	"hash":    func(s *Store, _ *View) (any, error) { return s.HashKV(0) },
	"history": func(s *Store, _ *View) (any, error) { return s.History(everything, 0).Next(10, 1<<20, nil) },
	"events": func(s *Store, _ *View) (any, error) {
		events, _, err := s.Events(everything, 2, 2, 1)
		return events, err
	},
	"slice": func(s *Store, _ *View) (any, error) {
		hash, _, err := s.HashSlice(Slice{From: Cursor{Stage: StageKeys}, Revision: 2, Horizon: 2, Cost: 1000})
		return hash, err
	},
	"changes": func(_ *Store, v *View) (got any, err error) {
		err = v.Changes(func(c Change) error { got = string(c.Record); return nil })
		return got, err
	},
	"visit": func(s *Store, _ *View) (got any, err error) {
		err = s.Visit(everything, 0, func(k Visited) error { r, err := k.Record(); got = string(r); return err })
		return got, err
	},
	"iterator": func(_ *Store, v *View) (any, error) {
		it, err := v.Iterator(everything)
		if err != nil {
			return nil, err
		}
		defer it.Close()
		it.SeekGE([]byte("k"))
		r, err := it.Record()
		return string(r), err
	},
	"latest": func(s *Store, _ *View) (any, error) {
		b := s.NewBatch()
		defer b.Close()
		r, _ := b.Begin().Latest([]byte("k"))
		return r, b.Commit(2)
	},
	"delete": func(s *Store, _ *View) (any, error) {
		b := s.NewBatch()
		defer b.Close()
		txn := b.Begin()
		removed := txn.Delete(everything, true)
		txn.End()
		return removed, b.Commit(2)
	},
}

// readAfter calls a reader on a new store with one transaction.
func readAfter(t *testing.T, reader string, write func(*Txn)) (string, error) {
	t.Helper()
	s, err := Open(Options{Dir: "db", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	commit(t, s, write)
	v, err := s.View()
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	got, err := readers[reader](s, v)
	return fmt.Sprint(got), err
}

func TestCompressedRecord_ReadsLikeAPlainOne(t *testing.T) {
	for _, size := range []int{compressed.MinLen, 8 * cache.MaxRecord} {
		value := compressible(rand.New(rand.NewPCG(1, 1)), size)
		for name := range readers {
			want, wantErr := readAfter(t, name, func(txn *Txn) { txn.Put([]byte("k"), value, -7) })
			got, err := readAfter(t, name, func(txn *Txn) { txn.PutCompressed([]byte("k"), compressed.Compress(value), -7) })
			if err != nil || wantErr != nil || got != want {
				t.Errorf("%s of %d bytes: %.80q, %v; want %.80q, %v", name, size, got, err, want, wantErr)
			}
		}
	}
}

func TestCompressedRecord_StopsTheStoreIfItIsCorrupt(t *testing.T) {
	value := compressed.Compress(compressible(rand.New(rand.NewPCG(1, 1)), compressed.MinLen))
	value[len(value)/2]++
	for name := range readers {
		want := ErrFailed
		if name == "slice" || name == "hash" { // a background read
			want = ErrUnreadable
		}
		if _, err := readAfter(t, name, func(txn *Txn) { txn.PutCompressed([]byte("k"), value, 0) }); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", name, err, want)
		}
	}
}

func TestCompressedRecord_CanBeSalvagedAroundOrDeletedIfItIsCorrupt(t *testing.T) {
	value := compressed.Compress(compressible(rand.New(rand.NewPCG(1, 1)), compressed.MinLen))
	value[len(value)/2]++
	s := newStore(t) // the test fails if it stops
	commit(t, s, func(txn *Txn) { txn.PutCompressed([]byte("k"), value, 0) })
	s.db.Corruption.Salvaging = true
	if _, err := s.Range(everything, ReadOptions{}); !errors.Is(err, ErrUnreadable) {
		t.Errorf("while salvaging: %v, want ErrUnreadable", err)
	}
	s.db.Corruption.Salvaging = false

	if r, err := s.Range(everything, ReadOptions{KeysOnly: true}); err != nil || r.Count != 1 {
		t.Errorf("%d keys, %v", r.Count, err)
	}
	commit(t, s, func(txn *Txn) { txn.Delete(Range{Key: []byte("k")}, false) })
	var done <-chan struct{}
	commit(t, s, func(txn *Txn) { done, _ = txn.batch.Compact(s.Revision()) })
	select {
	case <-done:
	case <-s.db.Failed():
	}
	if _, err := s.HashKV(0); err != nil {
		t.Error(err)
	}
}

func TestMaxSize_CountsCompressedValuesInFull(t *testing.T) {
	const keys, size = 16, 1 << 20
	s, err := Open(Options{Dir: "db", FS: vfs.NewMem(), MemtableBytes: size})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	value := compressed.Compress(compressible(rand.New(rand.NewPCG(1, 1)), size))
	for i := range byte(keys) {
		commit(t, s, func(txn *Txn) { txn.PutCompressed([]byte{i}, value, 0) })
	}
	flushErr := s.Flush()
	v, err := s.View()
	if err != nil || flushErr != nil {
		t.Fatal(err, flushErr)
	}
	defer v.Close()
	if got, err := v.MaxSize(); err != nil || got < keys*size || got > keys*size*3/2 {
		t.Errorf("%d bytes, %v; want %d or a little more", got, err, keys*size)
	}
}

// Older versions refuse a store by its format, and read only the short history entries.
func TestUpgrade_TakesEffectWithItsBatchAndLasts(t *testing.T) {
	fs := vfs.NewMem()
	s := open(t, fs)
	want := func(wantFormat int64, wantKind byte) {
		t.Helper()
		put(t, s, s.AppliedIndex()+1, "k", "v")
		got, err := s.metaNumber(metaFormat, 0)
		entry, _ := s.db.Read(historyKey(revision{main: s.Revision()}))
		if err != nil || got != wantFormat || entry[1] != wantKind {
			t.Errorf("format %d, history entry %x, %v; want %d and kind %d", got, entry, err, wantFormat, wantKind)
		}
	}
	discarded := s.NewBatch()
	discarded.Upgrade(FormatCompressed)
	discarded.Close()
	want(format, kindPut)

	commit(t, s, func(txn *Txn) { txn.batch.Upgrade(FormatCompressed) })
	want(FormatCompressed, kindUpdate)

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, fs)
	defer s.Close()
	want(FormatCompressed, kindUpdate)
}
