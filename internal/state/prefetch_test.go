// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
)

// guarded returns the transaction with which Kubernetes creates, updates or deletes an object.
func guarded(key string, revision int64, write *pb.RequestOp) []byte {
	return TxnCommand(Identity{Name: "apiserver"}, &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte(key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}},
		Success: times(1, write), Failure: times(1, getOp(&pb.RangeRequest{Key: []byte(key)})),
	})
}

func deleteKeyOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key)}}}
}

func newestFormatCommands() [][]byte {
	return [][]byte{MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format)}
}

func TestPrefetch_FindsTheKeysOfCommands(t *testing.T) {
	m, a := newMachine(t), []byte("a")
	mustApply(t, m, 1, newestFormatCommands()...)
	compress := func(command []byte) []byte {
		command = Compress(command)
		if command[2]&flagTagged == 0 {
			t.Fatal("the command was not compressed")
		}
		return command
	}
	large := strings.Repeat(fmt.Sprint(rand.New(rand.NewPCG(1, 1)).Perm(500)), 4)
	for name, c := range map[string]struct {
		command []byte
		want    string
	}{
		"a put":               {put("a", "1"), "a"},
		"a compressed put":    {compress(put("a", large)), "a"},
		"a delete":            {DeleteRangeCommand(Identity{}, &pb.DeleteRangeRequest{Key: a}), "a"},
		"an update":           {guarded("a", 5, putOp("a", "1")), "a"},
		"a compressed update": {compress(guarded("a", 5, putOp("a", large))), "a"},
		"a guarded delete":    {guarded("a", 5, deleteKeyOp("b")), "a b"},
		"several puts":        {marking("c", putOp("a", "1"), listOp(), putOp("b", "1")), "a b c"},
		"a put with prev_kv":  {PutCommand(Identity{}, &pb.PutRequest{Key: a, PrevKv: true}), ""},
		"a put of no value":   {PutCommand(Identity{}, &pb.PutRequest{Key: a, IgnoreValue: true}), ""},
		"a delete of a range": {DeleteRangeCommand(Identity{}, &pb.DeleteRangeRequest{Key: a, RangeEnd: []byte("b")}), ""},
		"delete with prev_kv": {DeleteRangeCommand(Identity{}, &pb.DeleteRangeRequest{Key: a, PrevKv: true}), ""},
		"compares that read more": {TxnCommand(Identity{}, &pb.TxnRequest{Compare: []*pb.Compare{
			{Key: a, RangeEnd: []byte("b")}, {Key: a, Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{}},
		}}), ""},
		"another kind": {FormCommand(1), ""},
		"no command":   {nil, ""},
	} {
		if got := bytes.Join(appendKeys(nil, c.command), []byte(" ")); string(got) != c.want {
			t.Errorf("%s has the keys %q, want %q", name, got, c.want)
		}
	}
}

func TestPrefetch_AsksForEachKeyOnceBeforeItsCommand(t *testing.T) {
	var entries []Entry
	var want, got []string
	for _, commands := range []int{1, 0, 3 * windowKeys, 7, windowKeys - 8, 2} {
		var e Entry
		for range commands {
			want = append(want, fmt.Sprint(len(want)))
			e.Commands = append(e.Commands, put(want[len(want)-1], ""))
		}
		entries = append(entries, e)
	}
	ahead := lookahead{prefetch: func(keys [][]byte) {
		if len(keys) > windowKeys {
			t.Errorf("a window has %d keys", len(keys))
		}
		for _, key := range keys {
			got = append(got, string(key))
		}
	}}
	applied := 0
	for i, e := range entries {
		for j := range e.Commands {
			ahead.advance(entries[i:], j)
			applied++
			if applied > len(got) {
				t.Fatalf("command %d comes before its window", applied)
			}
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("%d keys were prefetched for %d commands", len(got), len(want))
	}
}

// prefetchedCommand returns a write of a key as Kubernetes sends it, or any other command.
func prefetchedCommand(t *testing.T, m *Machine, w workload) []byte {
	t.Helper()
	key := w.key(w.IntN(10 * workloadKeys))
	r, err := m.Store().Range(kv.Range{Key: key}, kv.ReadOptions{})
	if err != nil {
		t.Fatal(err)
	}
	revision := w.Int64N(8) / 7 // some compares fail
	if len(r.Records) > 0 {
		revision += r.Records[0].ModRevision()
	}
	switch n := w.IntN(300); {
	case n == 0: // ends the batch within a window
		value := make([]byte, maxBatchBytes)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value) // It never fails.
		return put("big", string(value))               // before all ranges of the workload
	case n < 150:
		return guarded(string(key), revision, putOp(string(key), string(w.put(0).Value)))
	case n < 180:
		return guarded(string(key), revision, deleteKeyOp(string(key)))
	case n < 250:
		return put(string(key), "value")
	}
	return w.command()
}

// One member applies each command alone, which has too few keys for a prefetch. The other
// replays the log with a tiny record cache, in windows that span batches.
func TestPrefetch_ChangesNoResult(t *testing.T) {
	random, alone := rand.New(rand.NewPCG(1, 7)), newMachine(t)
	log := []Entry{{Index: 1, Term: term, Commands: newestFormatCommands()}}
	want := alone.Apply(log)
	for range 3 * windowKeys {
		command := Compress(prefetchedCommand(t, alone, workload{random, alone.Store().Revision(), true}))
		log = append(log, Entry{Index: uint64(len(log) + 1), Term: term, Commands: [][]byte{command}})
		want = append(want, alone.Apply(log[len(log)-1:])...)
	}
	replaying := openWith(t, kv.Options{FS: vfs.NewMem(), RecordCacheBytes: 1, LargeDeleteBytes: 10 << 10})
	got := append(replaying.Apply(log[:200]), replaying.Apply(log[200:])...)
	if len(got) != len(want) {
		t.Fatalf("%d results, want %d", len(got), len(want))
	}
	for i := range want {
		if !bytes.Equal(got[i], want[i]) {
			t.Fatalf("command %d has the result %.200q, want %.200q", i, got[i], want[i])
		}
	}
	if got, want := hashOf(t, replaying), hashOf(t, alone); got != want || tablesOf(t, replaying) != tablesOf(t, alone) {
		t.Errorf("the states differ: hash %v, want %v", got, want)
	}
}

func FuzzPrefetch_Keys(f *testing.F) {
	f.Add(put("a", "1"))
	f.Add(guarded("a", 5, deleteKeyOp("b")))
	f.Add(marking("last", slices.Repeat([]*pb.RequestOp{putOp("a", ""), putOp("b", "")}, windowKeys)...))
	f.Fuzz(func(t *testing.T, command []byte) {
		keys := appendKeys(nil, command)
		if len(keys) > windowKeys {
			t.Errorf("%d keys", len(keys))
		}
		for _, key := range keys {
			if len(key) == 0 || !bytes.Contains(command, key) {
				t.Errorf("the command lacks the key %q", key)
			}
		}
	})
}
