// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/test/support/unraced"
)

// The expected number is etcd 3.7.3's answer.
func TestHash_NegativeRevisionHashesNothing(t *testing.T) {
	s := newStore(t)
	put(t, s, 1, "a", "1")
	got, err := s.HashKV(-1)
	if err != nil {
		t.Fatal(err)
	}
	if want := (Hash{Hash: 1084519789, Revision: 2, CompactRevision: -1, HashRevision: -1}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestHash_DoesNotDependOnTheWindow(t *testing.T) {
	s := newStore(t)
	middle := putRandomly(t, s, 100)
	compactBesideReaders(t, s, middle/2)
	b := s.NewBatch() // a restore skips more revisions than a window spans
	defer b.Close()
	far := middle + 1<<33
	b.Replay(Change{Main: far, Key: []byte("far"), Record: NewRecord([]byte("far"), nil, far, far, 1, 0)})
	if err := b.Commit(s.AppliedIndex() + 1); err != nil {
		t.Fatal(err)
	}
	versions := hashedVersions{upTo: far, compacted: -1}
	want := newHistoryChecksum() // from the records in the order of the history
	for from := int64(0); from <= far; {
		var err error
		from, err = s.changes.hashEntries(&want, from, far)
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, size := range []int{1, 2, 7, hashWindow} {
		if got, err := s.source().hash(versions, size); err != nil || got != want {
			t.Errorf("windows of %d: %+v, %v; want %+v", size, got, err, want)
		}
	}
}

func compact(t *testing.T, s *Store, index uint64, rev int64) {
	t.Helper()
	b := s.NewBatch()
	defer b.Close()
	if _, err := b.Compact(rev); err != nil {
		t.Fatal(err)
	}
	if err := b.Commit(index); err != nil {
		t.Fatal(err)
	}
}

func TestHash_SurvivesCompactionsBelowItsRevision(t *testing.T) {
	s := newStore(t)
	for range 1000 {
		put(t, s, s.AppliedIndex()+1, "a", "1")
	}
	rev := s.Revision()
	ctx, stop := context.WithCancel(t.Context())
	var hashing sync.WaitGroup
	defer hashing.Wait()
	defer stop()
	for range 4 {
		hashing.Go(func() {
			for ctx.Err() == nil {
				if _, err := s.HashKV(rev); err != nil {
					t.Errorf("hash at revision %d, compacted at %d: %v", rev, s.Compacted(), err)
					stop()
				}
			}
		})
	}
	for at := int64(10); at < rev && ctx.Err() == nil; at += 100 {
		compactBesideReaders(t, s, at)
	}
}

func compactBesideReaders(t *testing.T, s *Store, at int64) {
	t.Helper()
	b := s.NewBatch()
	deleted, err := b.Compact(at)
	if err == nil {
		err = b.Commit(s.AppliedIndex() + 1)
	}
	b.Close()
	if err != nil {
		t.Fatal(err)
	}
	<-deleted
}

func TestHash_SurvivesACompactionThatReachesItsRevision(t *testing.T) {
	s := newStore(t)
	for range 8 {
		for range 400 {
			put(t, s, s.AppliedIndex()+1, "a", "1")
		}
		rev := s.Revision()
		want, err := s.HashKV(rev)
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		var started, hashing sync.WaitGroup
		for _, asked := range []int64{rev, rev, 0, 0} {
			started.Add(1)
			hashing.Go(func() {
				for started.Done(); ctx.Err() == nil; {
					got, err := s.HashKV(asked)
					if err != nil && (asked == 0 || s.Compacted() <= rev) || err == nil && asked == rev && got.Hash != want.Hash {
						t.Errorf("HashKV(%d) = %+v, %v; before the compaction %+v", asked, got, err, want)
						stop()
					}
				}
			})
		}
		started.Wait()
		compactBesideReaders(t, s, rev)
		put(t, s, s.AppliedIndex()+1, "a", "1")
		compactBesideReaders(t, s, rev+1)
		stop()
		hashing.Wait()
	}
}

func TestHash_OfTheCurrentRevisionSurvivesCompactions(t *testing.T) {
	unraced.Skip(t, "hashes thousands of keys at each compaction")
	s := newStore(t)
	for i := range 4000 {
		put(t, s, s.AppliedIndex()+1, strconv.Itoa(i), "1")
	}
	compactBesideReaders(t, s, s.Revision())
	done := make(chan error, 1)
	go func() {
		_, err := s.HashKV(0)
		done <- err
	}()
	for len(done) == 0 {
		put(t, s, s.AppliedIndex()+1, "a", "1")
		b := s.NewBatch()
		_, err := b.Compact(s.Revision())
		if err == nil {
			err = b.Commit(s.AppliedIndex() + 1)
		}
		b.Close()
		if err != nil {
			t.Error(err)
			break
		}
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// An installation raises the compact revision before the revision.
func TestHash_OfTheCurrentRevisionAwaitsAnInstallation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from := newStore(t)
		for index := range uint64(9) {
			put(t, from, index+1, "key", "value")
		}
		b := from.NewBatch()
		defer b.Close()
		compacted, err := b.Compact(8)
		if err = errors.Join(err, b.Commit(10)); err != nil {
			t.Fatal(err)
		}
		<-compacted
		want, err := from.HashKV(0)
		if err != nil {
			t.Fatal(err)
		}
		var s *Store
		var hashing sync.WaitGroup
		s = oldStore(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind != errorfs.OpLink {
				return nil
			}
			hashing.Go(func() {
				if got, err := s.HashKV(0); err != nil || got != want {
					t.Errorf("HashKV(0) = %+v, %v; want %+v", got, err, want)
				}
			})
			synctest.Wait()
			return nil
		})))
		defer s.Close()
		if err := restore(s, bytes.NewReader(checkpointOf(t, from))); err != nil {
			t.Fatal(err)
		}
		hashing.Wait()
	})
}

// If the view saw neither the old nor the new content, the hash would leave versions out without an error.
func TestHash_SeesAllVersionsDuringAnInstallation(t *testing.T) {
	s := newStore(t)
	put(t, s, 1, "key", "value")
	stream := checkpointOf(t, s)
	want, err := s.HashKV(0)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var hashing sync.WaitGroup
	defer hashing.Wait()
	defer cancel()
	hashing.Go(func() {
		for ctx.Err() == nil {
			if got, err := s.HashKV(0); err != nil || got != want {
				t.Errorf("HashKV(0) = %+v, %v; want %+v", got, err, want)
				return
			}
		}
	})
	for i := 0; i < 200 && !t.Failed(); i++ {
		if err := restore(s, bytes.NewReader(stream)); err != nil {
			t.Fatal(err)
		}
	}
}
