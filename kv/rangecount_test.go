// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/test/support/unraced"
)

// A read with a limit returns the count of the whole range, cached or not.
func TestRangeCount_IncludesKeysBeyondTheLimit(t *testing.T) {
	unraced.Skip(t, "a long sequential sweep")
	const keys, first = 1500, 200
	name := func(i int) []byte { return fmt.Appendf(nil, "key%05d", i) }
	s := newStore(t)
	index := uint64(0)
	change := func(n int) {
		index++
		b := s.NewBatch()
		for range n {
			txn := b.Begin()
			if key := name(rand.IntN(keys)); rand.IntN(3) > 0 {
				txn.Put(key, []byte("value"), 0)
			} else {
				txn.Delete(Range{Key: key, End: append(key[:len(key):len(key)], 'x')}, false)
			}
			txn.End()
		}
		if err := b.Commit(index); err != nil {
			t.Fatal(err)
		}
		b.Close()
	}
	change(3 * keys)
	for range 400 {
		change(1 + rand.IntN(20))
		low := rand.IntN(first)
		r := Range{Key: name(low), End: [][]byte{{0}, name(keys - 1)}[rand.IntN(2)]}
		o := ReadOptions{Revision: s.Revision() - rand.Int64N(100), Limit: 1 + rand.Int64N(300), CountOnly: rand.IntN(4) == 0}
		got, err := s.Range(r, o)
		if err != nil {
			t.Fatal(err)
		}
		all, err := s.Range(r, ReadOptions{Revision: o.Revision})
		if err != nil {
			t.Fatal(err)
		}
		if got.Count != int64(len(all.Records)) || !o.CountOnly && got.More != (got.Count > o.Limit) {
			t.Fatalf("from key %d at revision %d with limit %d: %d keys, more: %t; there are %d",
				low, o.Revision, o.Limit, got.Count, got.More, len(all.Records))
		}
	}
}

// Only the first page counts the remaining keys, even while others write.
func TestRangeCount_IsCachedBetweenPages(t *testing.T) {
	const keys, page = 20_000, 500
	s := newStore(t)
	b := s.NewBatch()
	txn := b.Begin()
	for i := range keys {
		txn.Put(fmt.Appendf(nil, "key%05d", i), nil, 0)
	}
	txn.End()
	if err := b.Commit(1); err != nil {
		t.Fatal(err)
	}
	b.Close()
	steps := 0
	o := ReadOptions{Limit: page, Reserve: func(bytes int) error {
		if bytes == 0 {
			steps++
		}
		return nil
	}}
	r := Range{Key: []byte("key"), End: []byte("kez")}
	for n := keys; n > 0; n -= page {
		got, err := s.Range(r, o)
		if err != nil {
			t.Fatal(err)
		}
		if got.Count != int64(n) || len(got.Records) != page || got.More != (n > page) {
			t.Fatalf("%d keys of %d, more: %t; want %d of %d", len(got.Records), got.Count, got.More, page, n)
		}
		put(t, s, uint64(2+keys-n), fmt.Sprintf("key%05d", rand.IntN(keys)), "changed")
		r = rangeAfter(r, got.Records)
	}
	if most := 2*keys/keysPerCheck + keys/page; steps > most {
		t.Errorf("the pages went through %d keys and more, want no more than %d", steps*keysPerCheck, most*keysPerCheck)
	}
}

// In a compacted history, the first change of a key need not be its creation.
func TestRangeCount_IncludesReplayedKeysOfAnyVersion(t *testing.T) {
	s, err := Open(Options{Dir: "store", FS: vfs.NewMem(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for main := int64(2); main <= 3; main++ {
		b := s.NewBatch()
		for sub := range uint32(cache.MinCountedKeys) {
			key := fmt.Appendf(nil, "k%d/%d", main, sub)
			b.Replay(Change{Main: main, Sub: sub, Key: key, Record: NewRecord(key, nil, 1, main, 2, 0)})
		}
		err := b.Commit(uint64(main))
		b.Close()
		if err != nil {
			t.Fatal(err)
		}
		got, err := s.Range(Range{Key: []byte("k"), End: []byte("l")}, ReadOptions{CountOnly: true})
		if want := (main - 1) * cache.MinCountedKeys; err != nil || got.Count != want {
			t.Errorf("revision %d: %d keys, %v, want %d", main, got.Count, err, want)
		}
	}
}
