// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/codec"
	"github.com/cleatd/cleat/test/support/unraced"
)

// pair is a store with its model.
type pair struct {
	t     *testing.T
	rand  *rand.Rand
	fs    *vfs.MemFS
	store *Store
	model *model
	index uint64
	// saved contains the models by applied index, to find the state after a
	// crash.
	saved map[uint64]model
}

func (p *pair) key() string { return fmt.Sprintf("%c%d", 'a'+p.rand.IntN(3), p.rand.IntN(6)) }

func (p *pair) someRange() Range {
	a, b := p.key(), p.key()
	switch p.rand.IntN(5) {
	case 0:
		return Range{Key: []byte(a)}
	case 1:
		return Range{Key: []byte(a), End: []byte{0}}
	case 2:
		return everything
	}
	return Range{Key: []byte(a), End: []byte(b)}
}

// write commits a batch of a few transactions and compares what they read.
func (p *pair) write() {
	p.store.largeDeleteBytes = 1 + p.rand.IntN(400)
	p.store.arenaBytes = []int{0, 20, 1 << 20}[p.rand.IntN(3)]
	b := p.store.NewBatch()
	defer b.Close()
	for range 1 + p.rand.IntN(4) {
		txn := b.Begin()
		touched := make(map[string]bool)
		repeats := p.rand.IntN(4) == 0
		put := func(key []byte) bool { return !repeats || key[1]%2 == 0 }
		if repeats {
			txn.AllowRepeatsOf(put)
		}
		for range p.rand.IntN(5) {
			switch key := p.key(); p.rand.IntN(4) {
			case 0, 1:
				if touched[key] && !repeats || !put([]byte(key)) {
					continue
				}
				touched[key] = true
				p.put(txn, key)
			case 2:
				p.deleteRange(txn, touched, repeats)
			case 3:
				p.compareRead(txn.Revision(), txn.Range)
			}
		}
		if len(touched) > 0 {
			p.model.revision++
		}
		if got := txn.End(); got != p.model.revision {
			p.t.Fatalf("a transaction ends at revision %d, want %d", got, p.model.revision)
		}
	}
	p.index++
	if err := b.Commit(p.index); err != nil {
		p.t.Fatal(err)
	}
	p.save()
	largeRecords(p.t, p.store)
}

// put writes values of all sizes. It compresses some after the first entries, which upgrades
// the store, and later upgrades it again.
func (p *pair) put(txn *Txn, key string) {
	value, lease := fmt.Append(nil, p.rand.IntN(1000)), p.rand.Int64N(2)
	if p.rand.IntN(3) == 0 {
		value = compressible(p.rand, compressed.MinLen+p.rand.IntN(5)/3*cache.MaxRecord)
	}
	if p.index > 45 {
		txn.batch.Upgrade(FormatHeads)
	}
	if p.index > 30 && len(value) >= compressed.MinLen && p.rand.IntN(2) == 0 {
		txn.PutCompressed([]byte(key), compressed.Compress(value), lease)
	} else {
		txn.Put([]byte(key), value, lease)
	}
	p.model.put(key, string(value), lease)
}

func (p *pair) deleteRange(txn *Txn, touched map[string]bool, repeats bool) {
	r := p.someRange()
	doomed := p.model.at(r, p.model.revision+1)
	for _, record := range doomed {
		if touched[string(record.Key())] && !repeats {
			return
		}
	}
	if n := p.rand.IntN(4); n == 0 {
		doomed = p.deleteEach(txn, doomed)
	} else if n > 1 {
		p.deleteKeys(txn, r, doomed)
	} else if removed := txn.Delete(r, true); fmt.Sprintf("%x", removed) != fmt.Sprintf("%x", doomed) {
		p.t.Fatalf("delete %q removed %q, want %q", r, removed, doomed)
	}
	for _, record := range doomed {
		touched[string(record.Key())] = true
		p.model.add(modelChange{key: record.Key(), deleted: true})
	}
}

func (p *pair) deleteKeys(txn *Txn, r Range, doomed []Record) {
	got, want := map[string]int64{}, map[string]int64{}
	for _, record := range doomed {
		if record.Lease() != 0 {
			want[string(record.Key())] = record.Lease()
		}
	}
	if n := txn.DeleteKeys(r, func(key []byte, lease int64) { got[string(key)] = lease }); n != len(doomed) || !maps.Equal(got, want) {
		p.t.Fatalf("delete %q removed %d keys with the leases %v, want %d and %v", r, n, got, len(doomed), want)
	}
}

// deleteEach deletes and returns some of the records. It also names keys that do not exist.
func (p *pair) deleteEach(txn *Txn, records []Record) (doomed []Record) {
	var keys [][]byte
	for _, record := range records {
		if p.rand.IntN(2) == 0 {
			doomed, keys = append(doomed, record), append(keys, record.Key(), fmt.Appendf(nil, "%s-missing", record.Key()))
		}
	}
	if n := txn.DeleteEach(slices.Values(keys)); n != len(doomed) {
		p.t.Fatalf("deleting %q removed %d keys, want %d", keys, n, len(doomed))
	}
	return doomed
}

func (p *pair) save() {
	m := *p.model
	m.changes = slices.Clone(m.changes)
	p.saved[p.index] = m
}

// compareRead compares a read with random options.
func (p *pair) compareRead(current int64, read func(Range, ReadOptions) (Result, error)) {
	r := p.someRange()
	o := ReadOptions{
		Limit: int64(p.rand.IntN(6)) - 1, KeysOnly: p.rand.IntN(4) == 0, CountOnly: p.rand.IntN(6) == 0,
		SortOrder: pb.RangeRequest_SortOrder(p.rand.IntN(3)), SortTarget: pb.RangeRequest_SortTarget(p.rand.IntN(5)),
	}
	if p.rand.IntN(2) == 0 {
		o.Revision = int64(p.rand.IntN(int(current)+3)) - 1
	}
	if p.rand.IntN(4) == 0 {
		o.MinMod, o.MaxCreate = int64(p.rand.IntN(int(current)+1)), int64(p.rand.IntN(int(current)+1))
	}
	got, err := read(r, o)
	want, wantErr := p.model.read(r, o, current)
	if got.Frames != nil {
		again := frames{}
		for _, record := range got.Records {
			_, _ = again.add(codec.Stored(record))
		}
		if !bytes.Equal(bytes.Join(got.Frames, nil), bytes.Join(again.blocks, nil)) {
			p.t.Fatalf("range %q %+v: frames %x do not hold %x", r, o, got.Frames, got.Records)
		}
		got.Frames = nil
	}
	o.FramesOnly = true
	if lean, err := read(r, o); err == nil && lean.Frames != nil {
		again := frames{}
		for _, record := range got.Records {
			_, _ = again.add(codec.Stored(record))
		}
		if !bytes.Equal(bytes.Join(lean.Frames, nil), bytes.Join(again.blocks, nil)) || lean.More != got.More || lean.Count != got.Count {
			p.t.Fatalf("range %q %+v: frames alone differ: %+v", r, o, lean)
		}
	} else if err == nil && len(lean.Records) != len(got.Records) {
		p.t.Fatalf("range %q %+v: %d records instead of %d", r, o, len(lean.Records), len(got.Records))
	}
	if !errors.Is(err, wantErr) || fmt.Sprint(got) != fmt.Sprint(want) {
		p.t.Fatalf("range %q %+v at %d (compacted %d):\n got %+v %v\nwant %+v %v", r, o, current, p.model.compacted, got, err, want, wantErr)
	}
}

func (p *pair) compareEvents() {
	r, from := p.someRange(), int64(p.rand.IntN(int(p.model.revision)+2))
	var got []Event
	for next := from; next <= p.model.revision; {
		events, n, err := p.store.Events(r, next, p.model.revision, 1+p.rand.IntN(200))
		if from < p.model.compacted {
			if !errors.Is(err, ErrCompacted) {
				p.t.Fatalf("events from %d, compacted %d: %v", from, p.model.compacted, err)
			}
			return
		}
		if err != nil || n <= next {
			p.t.Fatalf("events from %d: next %d, %v", next, n, err)
		}
		got, next = append(got, events...), n
	}
	var want []Event
	for _, c := range p.model.changes {
		switch {
		case c.main < from || !r.interval().Contains(c.key) || c.main < p.model.compacted && p.model.removedBy(c):
		case c.deleted:
			want = append(want, Event{Delete: true, Record: NewRecord(c.key, nil, 0, c.main, 0, 0)})
		default:
			want = append(want, Event{Record: c.record})
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		p.t.Fatalf("events of %v from %d:\n got %v\nwant %v", r, from, got, want)
	}
	for _, e := range got[max(len(got)-20, 0):] {
		p.comparePrevious(e.Record.Key(), e.Record.ModRevision())
	}
}

func (p *pair) comparePrevious(key []byte, rev int64) {
	got, err := p.store.Previous(key, rev)
	want, wantErr := p.model.read(Range{Key: key}, ReadOptions{Revision: rev - 1}, p.model.revision)
	if !errors.Is(err, wantErr) || !bytes.Equal(got, append(want.Records, nil)[0]) {
		p.t.Fatalf("%s before revision %d: %x %v, want %x %v", key, rev, got, err, want.Records, wantErr)
	}
}

func (p *pair) compareHash() {
	rev := p.model.revision
	if p.rand.IntN(2) == 0 && p.model.compacted > 0 {
		rev = p.model.compacted + p.rand.Int64N(p.model.revision-p.model.compacted+1)
	}
	h, err := p.store.HashKV(rev)
	if err != nil || h.Hash != p.model.hash(rev) {
		p.t.Fatalf("hash at %d of %d, compacted %d: %x %v, want %x", rev, p.model.revision, p.model.compacted, h.Hash, err, p.model.hash(rev))
	}
}

func (p *pair) compact() {
	rev := int64(p.rand.IntN(int(p.model.revision)+2)) - 1
	b := p.store.NewBatch()
	defer b.Close()
	done, err := b.Compact(rev)
	switch {
	case rev <= p.model.compacted:
		if !errors.Is(err, ErrCompacted) {
			p.t.Fatalf("compact %d again: %v", rev, err)
		}
		return
	case rev > p.model.revision:
		if !errors.Is(err, ErrFuture) {
			p.t.Fatalf("compact %d of %d: %v", rev, p.model.revision, err)
		}
		return
	case err != nil:
		p.t.Fatal(err)
	}
	p.index++
	if err := b.Commit(p.index); err != nil {
		p.t.Fatal(err)
	}
	p.model.previous, p.model.compacted = p.model.compacted, rev
	p.save()
	if p.rand.IntN(2) == 0 {
		<-done
		p.compareLeftovers()
	}
}

// compareLeftovers checks the versions and history entries that a finished compaction has left.
func (p *pair) compareLeftovers() {
	want := len(slices.DeleteFunc(slices.Clone(p.model.changes), p.model.removedBy))
	it, err := p.store.db.NewReadIter(nil)
	if err != nil {
		p.t.Fatal(err)
	}
	defer it.Close()
	got := map[byte]int{}
	for ok := it.First(); ok; ok = it.Next() {
		got[it.Key()[0]]++
	}
	if got[spaceKeys] != want || got[spaceHistory] != want {
		p.t.Fatalf("%d versions and %d history entries are left, want %d", got[spaceKeys], got[spaceHistory], want)
	}
	if rev := p.model.compacted; rev > 0 {
		if h, err := p.store.HashKV(rev); err != nil || h.Hash != p.model.hash(rev) {
			p.t.Fatalf("hash at the compact revision %d: %x %v, want %x", rev, h.Hash, err, p.model.hash(rev))
		}
	}
}

// crash drops everything that was not flushed and checks that a prefix remains.
func (p *pair) crash() {
	durable := p.store.DurableIndex()
	p.fs = p.fs.CrashClone(vfs.CrashCloneCfg{})
	_ = p.store.Close() // the old store's disk is not used any more
	p.store = open(p.t, p.fs)
	p.index = p.store.AppliedIndex()
	if p.index < durable {
		p.t.Fatalf("applied index %d after a crash, %d was durable", p.index, durable)
	}
	left := p.savedAt(p.index)
	p.model = left
	if p.store.Revision() != left.revision || p.store.Compacted() != left.compacted {
		p.t.Fatalf("after a crash: revision %d compacted %d, want %d %d", p.store.Revision(), p.store.Compacted(), left.revision, left.compacted)
	}
}

// move installs a checkpoint in a store that is behind: one that a crash would
// have left, or an empty one.
func (p *pair) move() {
	c, err := p.store.Checkpoint()
	if err != nil {
		p.t.Fatal(err)
	}
	behind := vfs.NewCrashableMem()
	if p.rand.IntN(2) == 0 {
		behind = p.fs.CrashClone(vfs.CrashCloneCfg{})
	}
	p.write() // the checkpoint is older than the last writes
	p.model, p.index = p.savedAt(c.Index()), c.Index()
	var stream bytes.Buffer
	if n, err := c.WriteTo(&stream); err != nil || n != int64(stream.Len()) {
		p.t.Fatalf("wrote %d of %d: %v", n, stream.Len(), err)
	}
	if err := c.Close(); err != nil {
		p.t.Fatal(err)
	}
	_ = p.store.Close() // the old store's disk is not used any more
	p.fs, p.store = behind, open(p.t, behind)
	if err := restore(p.store, &stream); err != nil {
		p.t.Fatal(err)
	}
	if at, durable := p.store.AppliedIndex(), p.store.DurableIndex(); at != p.index || durable != p.index {
		p.t.Fatalf("restored to index %d, durable %d, want %d", at, durable, p.index)
	}
}

func (p *pair) savedAt(index uint64) *model {
	m, known := p.saved[index]
	if !known {
		p.t.Fatalf("index %d was never committed", index)
	}
	m.changes = slices.Clone(m.changes)
	return &m
}

func (p *pair) step() {
	switch p.rand.IntN(23) {
	case 21, 22:
		p.compareHistory()
	case 20:
		p.move()
	case 0:
		p.crash()
	case 1:
		if err := p.store.Flush(); err != nil {
			p.t.Fatal(err)
		}
	case 2:
		p.compact()
	case 3:
		p.compareHash()
	case 4, 5:
		p.compareEvents()
	case 6, 7, 8, 9:
		p.compareRead(p.model.revision, p.store.Range)
	default:
		p.write()
	}
}

func TestStore_AgreesWithASimpleModel(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	for seed := range uint64(30) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			p := &pair{t: t, rand: rand.New(rand.NewPCG(seed, 1)), fs: fs, store: open(t, fs), model: newModel(), saved: make(map[uint64]model)}
			p.save()
			for range 300 {
				p.step()
			}
			if err := p.store.Close(); err != nil {
				t.Fatal(err)
			}
		})
	}
}
