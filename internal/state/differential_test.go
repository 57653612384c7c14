// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/unraced"
)

// workload makes random commands on few keys.
type workload struct {
	*rand.Rand
	revision int64
	repeats  bool // a transaction may put and delete one key
}

const workloadKeys = 60

func (w workload) key(i int) []byte { return fmt.Appendf(nil, "k%02d", i) }

func (w workload) keys() (key, end []byte) {
	i := w.IntN(workloadKeys)
	return w.key(i), [][]byte{nil, nil, w.key(i + 3), w.key(w.IntN(workloadKeys)), {0}}[w.IntN(5)]
}

func (w workload) put(key int) *pb.PutRequest {
	r := &pb.PutRequest{Key: w.key(key), PrevKv: w.IntN(4) == 0}
	r.Value = bytes.Repeat([]byte{byte(w.IntN(3))}, []int{0, 1, 120, 300, 4100}[w.IntN(5)])
	for i := range len(r.Value) / 8 { // so that it is worth compressing, but not too much
		r.Value[i] = byte(w.Int())
	}
	switch w.IntN(20) {
	case 0:
		r.Value, r.IgnoreValue = nil, true
	case 1:
		r.IgnoreLease = true
	case 2, 3, 4, 5, 6, 7:
		r.Lease = w.lease()
	}
	return r
}

func (w workload) lease() int64 { return 1 + w.Int64N(3) }

func (w workload) get() *pb.RangeRequest {
	r := &pb.RangeRequest{Limit: w.Int64N(3) * 2, CountOnly: w.IntN(5) == 0, KeysOnly: w.IntN(3) == 0}
	r.Key, r.RangeEnd = w.keys()
	switch w.IntN(8) {
	case 0:
		r.Revision = max(1, w.revision-w.Int64N(20))
	case 1:
		r.SortTarget, r.SortOrder = pb.RangeRequest_SortTarget(w.IntN(5)), pb.RangeRequest_SortOrder(w.IntN(3))
	case 2:
		r.MinModRevision = w.revision - 10
	}
	return r
}

func (w workload) compare() *pb.Compare {
	c := []*pb.Compare{
		{Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte{1}}},
		{Target: pb.Compare_LEASE, TargetUnion: &pb.Compare_Lease{Lease: 1}},
		{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: w.revision - 20}},
		{Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: w.Int64N(3)}},
	}[w.IntN(4)]
	c.Key, c.RangeEnd = w.keys()
	c.Result = pb.Compare_CompareResult(w.IntN(4))
	return c
}

// txn returns a transaction that deletes only keys below a bound, and puts the
// keys from next on, each once.
func (w workload) txn(bound int, next *int, depth int) *pb.TxnRequest {
	branch := func() (ops []*pb.RequestOp) {
		for range w.IntN(5) {
			op := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: w.get()}}
			switch n := w.IntN(6); {
			case n == 0 && depth < 2:
				op.Request = &pb.RequestOp_RequestTxn{RequestTxn: w.txn(bound, next, depth+1)}
			case n == 1:
				from := max(0, bound-1-w.IntN(8))
				r := &pb.DeleteRangeRequest{Key: w.key(from), RangeEnd: w.key(min(bound, from+w.IntN(6))), PrevKv: w.IntN(2) == 0}
				op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}
			case n <= 3:
				op.Request = &pb.RequestOp_RequestPut{RequestPut: w.put(*next)}
				*next++
			}
			ops = append(ops, op)
		}
		return ops
	}
	r := &pb.TxnRequest{Success: branch(), Failure: branch()}
	for range w.IntN(3) {
		r.Compare = append(r.Compare, w.compare())
	}
	return r
}

func (w workload) command() []byte {
	root := Identity{Root: true}
	switch n := w.IntN(100); {
	case n < 35:
		return PutCommand(root, w.put(w.IntN(workloadKeys)))
	case n < 38:
		key, end := w.keys()
		return DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: w.IntN(2) == 0})
	case n < 48:
		return LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: w.lease(), TTL: 10})
	case n < 51:
		return LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: w.lease()})
	case n < 53:
		return CompactCommand(root, &pb.CompactionRequest{Revision: w.revision - w.Int64N(30)})
	}
	bound := w.IntN(workloadKeys)
	next := bound
	if w.repeats && w.IntN(2) == 0 {
		next = max(0, bound-6)
	}
	return TxnCommand(root, w.txn(bound, &next, 0))
}

func openWith(t *testing.T, o kv.Options) *Machine {
	t.Helper()
	o.Dir, o.Logger, o.Fatal = "state", slog.New(slog.DiscardHandler), func(err error) { t.Errorf("fatal: %v", err) }
	store, err := kv.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() }) // it may be closed already
	leases, err := lease.Load(LeaseReader(store), nil)
	if err != nil {
		t.Fatal(err)
	}
	return New(Config{Store: store, Leases: leases, Logger: o.Logger, Fatal: o.Fatal})
}

// coldLog applies random entries one by one, with frequent restarts. The format
// rises half way.
func coldLog(t *testing.T, random *rand.Rand, n int) (m *Machine, log []Entry, results [][][]byte) {
	t.Helper()
	options := kv.Options{FS: vfs.NewMem(), MemtableBytes: 1 << 20}
	m = openWith(t, options)
	for i := range n {
		e, w := Entry{Index: uint64(i + 1), Term: term}, workload{random, m.Store().Revision(), i > n/2}
		if i == n/2 {
			e.Commands = [][]byte{MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format)}
		}
		for range 1 + w.IntN(6) {
			command := w.command()
			if m.Format() >= compressedFormat {
				command = Compress(command)
			}
			e.Commands = append(e.Commands, command)
		}
		log, results = append(log, e), append(results, m.Apply([]Entry{e}))
		if w.IntN(50) == 0 {
			if err := m.Store().Close(); err != nil {
				t.Fatal(err)
			}
			m = openWith(t, options)
		}
	}
	return m, log, results
}

// One member restarts often and builds every response. The other has tiny caches,
// applies entries in random batches, and waits for some results only.
func TestApply_IsTheSameOnDifferentMembers(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	for seed := range uint64(3) {
		random := rand.New(rand.NewPCG(seed, 7))
		cold, log, results := coldLog(t, random, 400)
		warm := openWith(t, kv.Options{FS: vfs.NewMem(), MemtableBytes: 256 << 10, RecordCacheBytes: 2 << 10 << (3 * seed), EventCacheBytes: 4 << 10, LargeDeleteBytes: 1 << (4 * seed)})
		unawaited := func(command []byte) bool { return len(command)%2 == 0 }
		for i := 0; i < len(log); {
			batch := log[i:min(i+1+random.IntN(8), len(log))]
			var commands [][]byte
			for j := range batch {
				batch[j].Unawaited, commands = unawaited, append(commands, batch[j].Commands...)
			}
			got := warm.Apply(batch)
			for j, want := range slices.Concat(results[i : i+len(batch)]...) {
				if !bytes.Equal(got[j], want) && !(unawaited(commands[j]) && bytes.Equal(got[j], noResponseResult)) {
					t.Fatalf("seed %d: command %d from entry %d on has the result %q, want %q", seed, j, i+1, got[j], want)
				}
			}
			i += len(batch)
		}
		if got, want := hashOf(t, warm), hashOf(t, cold); got != want || tablesOf(t, warm) != tablesOf(t, cold) {
			t.Errorf("seed %d: the states differ: hash %v, want %v", seed, got, want)
		}
		compareReads(t, workload{random, cold.Store().Revision(), false}, warm, cold)
	}
}

// compareReads compares the read path of one machine with apply on the other.
func compareReads(t *testing.T, w workload, read, applied *Machine) {
	t.Helper()
	for range 300 {
		r := w.txn(0, new(int), 0)
		if !ReadOnly(r) {
			r = &pb.TxnRequest{Compare: r.Compare, Success: times(1, nestedOp(&pb.TxnRequest{Success: times(2, getOp(w.get()))}))}
		}
		got, err := read.Txn(Identity{Root: true}, r, nil)
		want, wantErr := ParseResult(mustApply(t, applied, applied.AppliedIndex()+1, TxnCommand(Identity{Root: true}, r))[0])
		if (err == nil) != (wantErr == nil) || !bytes.Equal(got.Payload, want.Payload) {
			t.Fatalf("%v: read %q, %v; applied %q, %v", r, got.Payload, err, want.Payload, wantErr)
		}
	}
}
