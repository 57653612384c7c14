// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/unraced"
)

const leasedKeys, manyLeases = 10_000, 100

func leasedKey(i int) []byte { return fmt.Appendf(nil, "/services/instance-%06d", i) }

// withLeasedKeys returns a machine whose keys belong to the leases in turn. A follower gets
// them by a replay.
func withLeasedKeys(t *testing.T, largeDeleteBytes, leases int, follows bool) *Machine {
	m, root := openWith(t, kv.Options{FS: vfs.NewMem(), LargeDeleteBytes: largeDeleteBytes, RecordCacheBytes: 64 << 10}), Identity{Root: true}
	commands := [][]byte{MemberSetCommand(root, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format)}
	if follows {
		commands = append(commands, FollowCommand(42))
	}
	for id := range int64(leases) {
		grant := LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id + 1, TTL: 10})
		if follows {
			grant = ReplayLeasesCommand([]lease.Lease{{ID: id + 1, TTL: 10}}, nil)
		}
		commands = append(commands, grant)
	}
	puts, changes := new(pb.TxnRequest), []kv.Change(nil)
	for i := range leasedKeys {
		key, id := leasedKey(i), int64(1+i%leases)
		puts.Success = append(puts.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Lease: id}}})
		changes = append(changes, kv.Change{Main: 2, Sub: uint32(i), Key: key, Record: kv.NewRecord(key, nil, 2, 2, 1, id)})
	}
	fill := TxnCommand(root, puts)
	if follows {
		fill = ReplayCommand(1, changes)
	}
	mustApply(t, m, 1, append(commands, fill)...)
	if err := m.Store().Flush(); err != nil {
		t.Fatal(err)
	}
	return m
}

type massDeletion struct {
	leases   int
	follows  bool
	commands [][]byte // of one entry
	left     int64    // keys
}

func massDeletions() map[string]massDeletion {
	root := Identity{Root: true}
	del := func(key, end []byte) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: end}}}
	}
	put := func(i int) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: leasedKey(i), Lease: 2}}}
	}
	txn := func(ops ...*pb.RequestOp) [][]byte { return [][]byte{TxnCommand(root, &pb.TxnRequest{Success: ops})} }
	var refs []lease.Ref
	var ranges []*pb.RequestOp
	var replayed []kv.Change
	for i := range manyLeases {
		const keys = leasedKeys / manyLeases
		refs = append(refs, lease.Ref{ID: int64(i + 1), Granted: 1})
		ranges = slices.Insert(ranges, 0, del(leasedKey(i*keys), leasedKey((i+1)*keys)))
	}
	for i := range leasedKeys {
		replayed = append(replayed, kv.Change{Main: 3, Sub: uint32(i), Key: leasedKey(i), Deleted: true})
	}
	all := del([]byte("/"), []byte{0})
	return map[string]massDeletion{
		"a revocation":                     {1, false, [][]byte{LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 1})}, 0},
		"the expiry of many leases":        {manyLeases, false, [][]byte{ExpireCommand(term, refs)}, 0},
		"a range of keys with leases":      {manyLeases, false, txn(all), 0},
		"many ranges":                      {manyLeases, false, txn(ranges...), 0},
		"a range with keys that are put":   {manyLeases, false, txn(put(5), all, put(101), put(7777)), 2},
		"a replayed revision":              {manyLeases, true, [][]byte{ReplayCommand(2, replayed)}, 0},
		"a take-over of keys with a lease": {1, true, [][]byte{TakeOverCommand()}, leasedKeys},
	}
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// One member writes every deletion by itself. The other must store the same, and hold far
// less than that takes.
func TestApply_HoldsLittleForEachDeletedKey(t *testing.T) {
	unraced.Skip(t, "measures memory")
	for name, c := range massDeletions() {
		t.Run(name, func(t *testing.T) {
			const most = 150 * leasedKeys
			held := int64(math.MaxInt64)
			for attempt := 0; attempt < 5 && held > most; attempt++ { // Pebble's background work allocates too
				held = heldByBatch(t, withLeasedKeys(t, 16<<10, c.leases, c.follows), c.commands)
			}
			if held > most {
				t.Errorf("the batch holds %d bytes for each key", held/leasedKeys)
			}
			small, large := withLeasedKeys(t, math.MaxInt, c.leases, c.follows), withLeasedKeys(t, 16<<10, c.leases, c.follows)
			want := mustApply(t, small, 2, c.commands...)
			if got := mustApply(t, large, 2, c.commands...); fmt.Sprint(got) != fmt.Sprint(want) {
				t.Errorf("the results are %q, want %q", got, want)
			}
			if hashOf(t, large) != hashOf(t, small) || tablesOf(t, large) != tablesOf(t, small) || eventsOf(t, large) != eventsOf(t, small) {
				t.Error("the states or the events differ")
			}
			if r, err := large.Range(Identity{Root: true}, &pb.RangeRequest{Key: []byte("/"), RangeEnd: []byte("0"), CountOnly: true}, nil); err != nil || r.Count != c.left {
				t.Errorf("%d keys are left, want %d: %v", r.Count, c.left, err)
			}
		})
	}
}

// heldByBatch applies commands without a commit, and returns by how much the heap has grown.
func heldByBatch(t *testing.T, m *Machine, commands [][]byte) int64 {
	cluster, active := m.cluster.Load(), m.rules.Load()
	a := applier{
		machine: m, batch: m.store.NewBatch(), index: 2, term: term,
		format: cluster.format, source: cluster.source, rules: active.Rules, revocations: active.revocations,
	}
	defer a.batch.Close()
	if _, err := m.store.Range(kv.Range{Key: []byte{0}, End: []byte{0}}, kv.ReadOptions{}); err != nil { // fills the block cache
		t.Fatal(err)
	}
	before := liveHeap()
	for _, c := range commands {
		if _, err := a.apply(c); err != nil {
			t.Fatal(err)
		}
	}
	return liveHeap() - before
}

func eventsOf(t *testing.T, m *Machine) string {
	var all []kv.Event
	for from, to := int64(3), m.Store().Revision(); from <= to; {
		events, next, err := m.Store().Events(kv.Range{Key: []byte{0}, End: []byte{0}}, from, to, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		all, from = append(all, events...), next
	}
	return fmt.Sprintf("%v", all)
}
