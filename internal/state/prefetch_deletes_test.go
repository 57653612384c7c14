// SPDX-License-Identifier: Apache-2.0

package state

import (
	"crypto/sha256"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/unraced"
)

func crossedEntries(seed uint64) (entries []Entry) {
	random, root := rand.New(rand.NewPCG(seed, 1)), Identity{Root: true}
	key := func() []byte {
		n := random.IntN(4000)
		pad := make([]byte, 400)
		_, _ = rand.NewChaCha8([32]byte{byte(n), byte(n >> 8)}).Read(pad)
		return fmt.Appendf(nil, "/%04d%s", n, pad)
	}
	id := func() int64 { return 1 + random.Int64N(4) }
	put := func() *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key(), Value: key()[:9], Lease: id() - 1}}}
	}
	del := func(end []byte) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key(), RangeEnd: end}}}
	}
	txn := func(ops ...*pb.RequestOp) []byte { return TxnCommand(root, &pb.TxnRequest{Success: ops}) }
	add := func(commands ...[]byte) uint64 {
		entries = append(entries, Entry{Index: uint64(len(entries) + 1), Term: term, Commands: commands})
		return uint64(len(entries))
	}
	granted := map[int64]uint64{}
	grant := func(id int64) { granted[id] = add(LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: id, TTL: 10})) }
	add(MemberSetCommand(root, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format))
	for id := range int64(4) {
		grant(id + 1)
	}
	for range 500 {
		switch n := random.IntN(100); {
		case n < 2:
			id := id()
			add(LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: id}))
			grant(id)
		case n < 3:
			add(ExpireCommand(term, []lease.Ref{{ID: 2, Granted: granted[2]}, {ID: 1, Granted: granted[1]}}))
			grant(1)
			grant(2)
		case n < 5:
			add(txn(put(), del([]byte{0}), put(), del(key())))
		case n < 7:
			add(txn(del(key()), del(key())))
		case n < 20:
			add(txn(put(), &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{
				Key: key(), RangeEnd: key(), Limit: random.Int64N(9), Revision: random.Int64N(2) * random.Int64N(int64(len(entries))*10),
				SortOrder: pb.RangeRequest_SortOrder(random.IntN(3)), SortTarget: pb.RangeRequest_SortTarget(random.IntN(5)),
				MinModRevision: random.Int64N(2) * 300, KeysOnly: random.IntN(2) == 0,
			}}}))
		default:
			var commands [][]byte
			for range 30 {
				commands = append(commands, txn(put()))
			}
			add(append(commands, txn(del(nil)))...)
		}
	}
	return entries
}

// One member applies entry by entry with plenty of memory. The other prefetches, and its deletes spill.
func TestPrefetch_BesideSpilledDeletesChangesNoResult(t *testing.T) {
	unraced.Skip(t, "Pebble would record a stack trace for each read of a file")
	for seed := range uint64(1) {
		entries := crossedEntries(seed)
		run := func(o kv.Options, step int) string {
			m, sum := openWith(t, o), sha256.New()
			for i := 0; i < len(entries); i += step {
				for _, r := range m.Apply(entries[i:min(i+step, len(entries))]) {
					sum.Write(r)
				}
			}
			for from, to := int64(2), m.Store().Revision(); from <= to; {
				events, next, err := m.Store().Events(kv.Range{Key: []byte{0}, End: []byte{0}}, from, to, 1<<20)
				if err != nil {
					t.Fatal(err)
				}
				for _, e := range events {
					sum.Write(e.Record)
				}
				from = next
			}
			fmt.Fprint(sum, hashOf(t, m), tablesOf(t, m))
			return fmt.Sprintf("%x at revision %d", sum.Sum(nil), m.Store().Revision())
		}
		want := run(kv.Options{FS: vfs.NewMem(), LargeDeleteBytes: math.MaxInt}, 1)
		if got := run(kv.Options{FS: vfs.NewMem(), MemtableBytes: 128 << 10, RecordCacheBytes: 64 << 10}, 70); got != want {
			t.Errorf("seed %d: %s, want %s", seed, got, want)
		}
	}
}
