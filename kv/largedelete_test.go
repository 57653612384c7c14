// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/test/support/unraced"
)

// mixedBatch commits random writes of all kinds, and returns what they have read.
func mixedBatch(t *testing.T, s *Store, seed uint64) (read []string) {
	random := rand.New(rand.NewPCG(seed, 5))
	key := func() []byte { return fmt.Appendf(nil, "k%03d", random.IntN(300)) }
	b := s.NewBatch()
	defer b.Close()
	for range 400 {
		txn, table := b.Begin(), byte(random.IntN(2))
		switch n := random.IntN(100); {
		case n < 2:
			deleted := txn.DeleteKeys(Range{Key: key(), End: key()}, func(key []byte, _ int64) { b.Delete(table, key) })
			read = append(read, fmt.Sprint(deleted))
		case n < 3:
			b.DeleteBefore(table, slices.MinFunc([][]byte{key(), key(), key()}, bytes.Compare))
		case n < 6:
			read = append(read, visitAll(t, txn.Visit, Range{Key: key(), End: key()}, txn.Revision()-random.Int64N(300))...)
		case n < 8:
			read = append(read, fmt.Sprint(txn.DeleteEach(func(remove func([]byte) bool) {
				_ = b.Scan(table, key()[:3], func(key, _ []byte) error { // Commit returns the error
					remove(key)
					b.Delete(table, key)
					return nil
				})
			})))
		case n < 10:
			a, z := key(), key()
			txn.AllowRepeatsOf(func(key []byte) bool { return bytes.Equal(key, a) || bytes.Equal(key, z) })
			txn.Put(a, key(), 0)
			read = append(read, fmt.Sprint(txn.DeleteKeys(Range{Key: key(), End: key()}, func([]byte, int64) {})))
			txn.Put(z, key(), 0)
		case n < 12:
			txn.End()
			read = append(read, replayDeletions(b, random, key)...)
			continue
		case n < 22:
			value, _ := b.Get(table, key()) // Commit returns the errors
			first, _ := b.First(table, key(), []byte("l"))
			before, from, _ := b.Around(table, key())
			read = append(read, fmt.Sprint(value, first, before, from))
		case n < 25:
			b.Delete(table, key())
		case n < 50:
			b.Set(table, key(), fmt.Append(nil, random.Uint64(), random.Uint64()))
		default:
			read = append(read, fmt.Sprint(txn.Put(key(), key(), random.Int64N(2)).ModRevision()))
		}
		txn.End()
	}
	if err := b.Commit(seed + 1); err != nil {
		t.Fatal(err)
	}
	return read
}

// replayDeletions replays a revision with mostly ascending keys. Some do not exist.
func replayDeletions(b *Batch, random *rand.Rand, key func() []byte) (read []string) {
	keys := [][]byte{key(), key(), key(), key(), key(), key(), key(), key()}
	slices.SortFunc(keys[:6], bytes.Compare)
	var changes []Change
	for i, k := range keys {
		c := Change{Main: b.Revision() + 1, Sub: uint32(i + i/5*random.IntN(2)*i), Key: k, Deleted: random.IntN(8) > 0}
		if !c.Deleted {
			c.Record = NewRecord(k, nil, c.Main, c.Main, 1, 0)
		}
		if !slices.ContainsFunc(changes, func(other Change) bool { return bytes.Equal(other.Key, k) }) {
			changes = append(changes, c)
		}
	}
	replayed := b.ReplayAll(slices.Values(changes), func(_ Change, previous Record) { read = append(read, fmt.Sprint(previous)) })
	return append(read, fmt.Sprint(replayed))
}

func TestLargeDelete_ReadsAndStoresTheSameAsASmallOne(t *testing.T) {
	small, large := newStore(t), newStore(t)
	large.largeDeleteBytes, large.db.Options.TargetFileSizes[0] = 1, 1<<10
	for seed := range uint64(12) {
		large.largeDeleteBytes, large.arenaBytes = 1+int(seed%2)*1000, int(seed%3)*300
		if got, want := mixedBatch(t, large, seed), mixedBatch(t, small, seed); !slices.Equal(got, want) {
			t.Fatalf("batch %d has read %q, want %q", seed, got, want)
		}
		if !bytes.Equal(checkpointOf(t, large), checkpointOf(t, small)) {
			t.Fatalf("the stores differ after batch %d", seed)
		}
	}
	if l, s := large.db.Metrics().Ingest.Count, small.db.Metrics().Ingest.Count; l < 10 || s > 0 {
		t.Errorf("%d and %d ingestions", l, s)
	}
}

func putNumbered(t *testing.T, s *Store, keys int) {
	for from := 0; from < keys; from += 1000 {
		commit(t, s, func(txn *Txn) {
			for i := from; i < min(from+1000, keys); i++ {
				txn.Put(leaseKey(i), nil, 0)
			}
		})
	}
}

func TestLargeDelete_IsAtomicAtEveryCrash(t *testing.T) {
	const keys = 500
	var mu sync.Mutex
	var crashes []*vfs.MemFS
	var recording atomic.Bool
	fs, random := vfs.NewCrashableMem(), rand.New(rand.NewPCG(1, 1))
	s := open(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if recording.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			crashes = append(crashes, fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: len(crashes) % 2 * 100, RNG: random}))
		}
		return nil
	})))
	s.largeDeleteBytes, s.arenaBytes, s.db.Options.TargetFileSizes[0] = 1, 0, 4<<10
	states := map[int64][]byte{}
	putNumbered(t, s, keys)
	states[s.Revision()] = checkpointOf(t, s)
	recording.Store(true)
	commit(t, s, func(txn *Txn) { txn.DeleteKeys(everything, nil) })
	states[s.Revision()] = checkpointOf(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	seen := map[int64]bool{}
	for i, disk := range crashes {
		s := open(t, disk)
		seen[s.Revision()] = true
		if s.Revision() > 1 && !bytes.Equal(checkpointOf(t, s), states[s.Revision()]) {
			t.Errorf("crash %d: the store at revision %d has other content", i, s.Revision())
		}
		if _, err := disk.Stat(s.db.Path(ingestDir)); err == nil {
			t.Errorf("crash %d: unfinished tables are left", i)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if len(seen) != 3 {
		t.Errorf("the crashes have left the revisions %v", seen)
	}
}

func TestLargeDelete_HoldsLessThanItsKeys(t *testing.T) {
	unraced.Skip(t, "measures memory")
	const keys = 100_000
	s := newStore(t)
	putNumbered(t, s, keys)
	live := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	commit(t, s, func(txn *Txn) {
		before := live()
		txn.DeleteKeys(everything, nil)
		if got, most := live()-before, int64(keys*len(leaseKey(0))); got > most {
			t.Errorf("the batch holds %d bytes, want at most %d", got, most)
		}
	})
	want, n := newHistoryChecksum(), 0
	for e := range s.LargeRevision(s.Revision()) {
		if !e.Delete || !bytes.Equal(e.Record, NewRecord(leaseKey(n), nil, 0, s.Revision(), 0, 0)) {
			t.Fatalf("event %d is %v", n, e)
		}
		want.Add(appendEtcdEntry(nil, revision{s.Revision(), uint32(n)}, leaseKey(n), true))
		n++
	}
	got := newHistoryChecksum()
	if _, err := s.changes.hashEntries(&got, s.Revision(), s.Revision()); n != keys || got != want || err != nil {
		t.Errorf("%d events; their hash on disk is %v, want %v: %v", n, got, want, err)
	}
}

func TestLargeDelete_FailsWithItsSpillFile(t *testing.T) {
	for name, kind := range map[string]errorfs.OpKind{"create": errorfs.OpCreate, "write": errorfs.OpFileWriteAt, "read": errorfs.OpFileReadAt} {
		t.Run(name, func(t *testing.T) {
			s, err := Open(Options{Dir: "store", LargeDeleteBytes: 1, FS: errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == kind && strings.HasSuffix(op.Path, spillFile) {
					return errorfs.ErrInjected
				}
				return nil
			}))})
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			s.arenaBytes = 0
			putNumbered(t, s, 10)
			before, b := s.Revision(), s.NewBatch()
			defer b.Close()
			txn := b.Begin()
			txn.DeleteKeys(everything, nil)
			txn.End()
			if err := b.Commit(2); !errors.Is(err, errorfs.ErrInjected) || s.Revision() != before {
				t.Errorf("the commit has raised revision %d to %d: %v", before, s.Revision(), err)
			}
		})
	}
}

// Each write to the disk waits for a read, which must see all keys or none.
func TestLargeDelete_LetsReadsContinue(t *testing.T) {
	const keys = 100
	var store atomic.Pointer[Store]
	var reads atomic.Int64
	s := open(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if s := store.Load(); s != nil && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			reads.Add(1)
			if r, err := s.Range(everything, ReadOptions{}); err != nil || r.Count != (3-r.Revision)*keys {
				t.Errorf("%d keys at revision %d: %v", r.Count, r.Revision, err)
			}
		}
		return nil
	})))
	defer s.Close()
	s.largeDeleteBytes = 1
	putNumbered(t, s, keys)
	store.Store(s)
	commit(t, s, func(txn *Txn) { txn.DeleteKeys(everything, nil) })
	store.Store(nil)
	if reads.Load() == 0 {
		t.Error("the commit has not written to the disk")
	}
}

func TestLargeRevision_ReadsFromDiskWhatHasLeftTheCache(t *testing.T) {
	const keys = 2*maxChunkChanges + 1
	s := newStore(t)
	putNumbered(t, s, keys)
	commit(t, s, func(txn *Txn) { txn.Put([]byte("before"), nil, 0) })
	commit(t, s, func(txn *Txn) {
		txn.DeleteKeys(everything, nil)
		txn.Put([]byte("~"), []byte("last"), 0)
	})
	rev := s.Revision()
	cached := slices.Collect(s.LargeRevision(rev))
	s.resetEvents(rev + 1)

	stored := s.LargeRevision(rev)
	if got := slices.Collect(stored); len(got) != keys+2 || !reflect.DeepEqual(got, cached) {
		t.Errorf("%d events from disk differ from the %d in the cache", len(got), len(cached))
	}
	if events, next, err := s.Events(everything, rev-1, rev, math.MaxInt/2); len(events) != 1 || next != rev || err != nil {
		t.Errorf("the chunk before it has %d events, and ends before revision %d, want %d: %v", len(events), next, rev, err)
	}
	if s.LargeRevision(rev-1) != nil {
		t.Error("a revision with one event is large")
	}
	s.compacted.Store(rev + 1)
	if got := slices.Collect(stored); len(got) != 1 || got[0].Record != nil {
		t.Errorf("a compacted revision has %d events, want one without a record", len(got))
	}
}

// Pebble holds all value blocks of a table in memory while it writes the table.
func TestTables_HaveNoValueBlocks(t *testing.T) {
	s := newStore(t)
	putNumbered(t, s, 100)
	putNumbered(t, s, 100)
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	levels, err := s.db.SSTables(pebble.WithProperties())
	if err != nil || len(levels[0]) == 0 {
		t.Fatalf("no table was flushed: %v", err)
	}
	for _, table := range levels[0] {
		if n := table.Properties.NumValueBlocks; n > 0 {
			t.Errorf("table %s has %d value blocks", table.FileNum, n)
		}
	}
}

// deleteLongKeys puts few keys of a total size, and returns the revision that deletes them.
func deleteLongKeys(t *testing.T, s *Store, total int) int64 {
	const keyBytes = 16 << 10
	commit(t, s, func(txn *Txn) {
		for i := range total / keyBytes {
			txn.Put(append(leaseKey(i), make([]byte, keyBytes)...), nil, 0)
		}
	})
	commit(t, s, func(txn *Txn) { txn.DeleteKeys(everything, nil) })
	return s.Revision()
}

func TestScanRevision_LimitsTheKeysOfAPartByTheirSize(t *testing.T) {
	s, total := newStore(t), 0
	err := s.changes.scanRevision(deleteLongKeys(t, s, 2*maxChunkBytes), func(part []change) error {
		size := 0
		for _, c := range part {
			size += len(c.key)
		}
		total += size
		if size > maxChunkBytes+1<<20 {
			t.Errorf("a part has %d MiB of keys", size>>20)
		}
		return nil
	})
	if err != nil || total < 2*maxChunkBytes {
		t.Errorf("the parts have %d bytes of keys: %v", total, err)
	}
}
