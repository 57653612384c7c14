// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestLoader_CopiesTheHistory(t *testing.T) {
	from, to := newStore(t), newStore(t)
	put(t, from, 1, "a", "1")
	put(t, from, 2, "a", "2")
	l, err := to.Load()
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for rev := int64(2); rev <= 3; rev++ {
		r, err := from.Range(Range{Key: []byte("a")}, ReadOptions{Revision: rev})
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Add(Change{Main: rev, Key: []byte("a"), Record: r.Records[0]}); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Add(Change{Main: 2, Key: []byte("b")}); err == nil {
		t.Error("an older revision was accepted")
	}
	if err := l.Finish(3, -1); err != nil {
		t.Fatal(err)
	}
	a, err := from.HashKV(0)
	b, also := to.HashKV(0)
	if err != nil || also != nil || a != b {
		t.Errorf("%+v %v, loaded %+v %v", a, err, b, also)
	}
	if _, err := to.Load(); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("loaded twice: %v", err)
	}
	put(t, to, 1, "a", "3") // it accepts new writes
	if events, _, err := to.Events(Range{Key: []byte("a")}, 2, 4, 1<<20); err != nil || len(events) != 3 {
		t.Errorf("%v, %v", events, err)
	}
}

// One revision changes each key twice, both within a batch and across batches.
func TestLoader_KeepsTheLastChangeAcrossBatches(t *testing.T) {
	s, err := Open(Options{Dir: "db", FS: vfs.NewMem(), MemtableBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	l, err := s.Load()
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	const keys = 1000
	for sub := range uint32(2 * keys) {
		key := fmt.Append(nil, sub%keys)
		value := bytes.Repeat([]byte{byte(sub / keys)}, 600)
		if err := l.Add(Change{Main: 2, Sub: sub, Key: key, Record: NewRecord(key, value, 2, 2, 1, 0)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Finish(2, -1); err != nil {
		t.Fatal(err)
	}
	all := Range{Key: []byte{0}, End: []byte{0}}
	r, err := s.Range(all, ReadOptions{})
	isOld := func(r Record) bool { return r.Value()[0] == 0 }
	if err != nil || len(r.Records) != keys || slices.ContainsFunc(r.Records, isOld) {
		t.Errorf("%d keys, or an old value: %v", len(r.Records), err)
	}
	if events, _, err := s.Events(all, 2, 2, 8<<20); err != nil || len(events) != keys {
		t.Errorf("%d events, %v", len(events), err)
	}
}

func TestLoader_StoresHeadsApart(t *testing.T) {
	s := newStore(t)
	l, err := s.Load()
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for sub, c := range []struct {
		key        string
		valueBytes int
	}{{"large", largeValueBytes}, {"twice", largeValueBytes}, {"twice", 1}} {
		key := []byte(c.key)
		record := NewRecord(key, make([]byte, c.valueBytes), 2, 2, 1, 0)
		if err := l.Add(Change{Main: 2, Sub: uint32(sub), Key: key, Record: record}); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Finish(2, -1); err != nil {
		t.Fatal(err)
	}
	if got, format := largeRecords(t, s), s.format.Load(); got != 1 || format != FormatHeads {
		t.Errorf("%d large records in format %d, want 1 in format %d", got, format, FormatHeads)
	}
}
