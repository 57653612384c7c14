// SPDX-License-Identifier: Apache-2.0

package state

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/watch"
)

// changesSince returns the changes of a store after a revision, as a watch of all
// keys reports them.
func changesSince(t testing.TB, m *Machine, after int64) (changes []kv.Change) {
	t.Helper()
	for next := after + 1; next <= m.Store().Revision(); {
		events, upTo, err := m.Store().Events(kv.Range{Key: []byte{0}, End: []byte{0}}, next, m.Store().Revision(), 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range events {
			c := kv.Change{Main: e.Record.ModRevision(), Deleted: e.Delete, Key: e.Record.Key(), Record: e.Record}
			if n := len(changes); n > 0 && changes[n-1].Main == c.Main {
				c.Sub = changes[n-1].Sub + 1
			}
			changes = append(changes, c)
		}
		next = upTo
	}
	return changes
}

// mustFollow applies commands that must succeed.
func mustFollow(t testing.TB, m *Machine, commands ...[]byte) {
	t.Helper()
	for i, result := range mustApply(t, m, m.AppliedIndex()+1, commands...) {
		if _, err := ParseResult(result); err != nil {
			t.Fatalf("command %d: %v", i, err)
		}
	}
}

// newFollower returns an empty machine whose cluster reads the format of following.
func newFollower(t testing.TB) *Machine {
	t.Helper()
	m := newMachine(t)
	mustFollow(t, m, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: followFormat}), FormatCommand(followFormat), FollowCommand(42))
	return m
}

func TestFollow_RepeatsTheHistoryOfTheSource(t *testing.T) {
	for seed := range uint64(5) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			from, to := newMachine(t), newFollower(t)
			mustFollow(t, from, LeaseGrantCommand(Identity{Root: true}, &pb.LeaseGrantRequest{ID: 7, TTL: 60}))
			mustFollow(t, to, ReplayLeasesCommand([]lease.Lease{{ID: 7, TTL: 60, Remaining: 30}}, nil))
			for range 200 {
				r := &pb.PutRequest{Key: fmt.Append(nil, "k", rng.IntN(20)), Value: fmt.Append(nil, rng.Int64())}
				if rng.IntN(4) == 0 {
					r.Lease = 7
				}
				command := PutCommand(Identity{Root: true}, r)
				if rng.IntN(5) == 0 {
					command = DeleteRangeCommand(Identity{Root: true}, &pb.DeleteRangeRequest{Key: r.Key, RangeEnd: []byte("k5")})
				}
				mustApply(t, from, from.AppliedIndex()+1, command)
				if rng.IntN(10) == 0 {
					mustFollow(t, to, ReplayCommand(to.Store().Revision(), changesSince(t, from, to.Store().Revision())))
				}
			}
			compacted := 1 + rng.Int64N(from.Store().Revision())
			mustFollow(t, from, CompactCommand(Identity{Root: true}, &pb.CompactionRequest{Revision: compacted}))
			<-from.CompactionDone(compacted)
			mustFollow(t, to, ReplayCommand(to.Store().Revision(), changesSince(t, from, to.Store().Revision())), CompactReplayCommand(compacted), CompactReplayCommand(compacted))
			if a, b := hashOf(t, from), hashOf(t, to); a != b {
				t.Errorf("the source has %+v, this cluster %+v", a, b)
			}
			a, errA := from.LeaseKeys(Identity{Root: true}, 7)
			b, errB := to.LeaseKeys(Identity{Root: true}, 7)
			if errA != nil || errB != nil || !reflect.DeepEqual(a, b) {
				t.Errorf("the lease has the keys %q at the source and %q here, %v %v", a, b, errA, errB)
			}
		})
	}
}

func TestFollow_RefusesOtherChangesUntilItTakesOver(t *testing.T) {
	root := Identity{Root: true}
	m := newFollower(t)
	mustFollow(t, m, ReplayLeasesCommand([]lease.Lease{{ID: 7, TTL: 60, Remaining: 30}, {ID: 8, TTL: 60}}, []int64{8, 9}))
	if source := m.Source(); source != 42 {
		t.Errorf("it follows %d", source)
	}
	changes := [][]byte{
		put("a", "1"), DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: []byte("a")}), TxnCommand(root, &pb.TxnRequest{}),
		CompactCommand(root, &pb.CompactionRequest{Revision: 1}), LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 1, TTL: 1}),
		LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 7}), AuthCommand(root, &pb.AuthRoleAddRequest{Name: "r"}), FollowCommand(43),
	}
	for i, result := range mustApply(t, m, m.AppliedIndex()+1, changes...) {
		if _, err := ParseResult(result); !errors.Is(err, ErrFollowing) {
			t.Errorf("command %d: %v", i, err)
		}
	}
	seven, _ := m.Leases().Lookup(7)
	mustFollow(t, m, ExpireCommand(term, []lease.Ref{seven.Ref()}), FollowCommand(42))
	if seven.Remaining != 30 || m.Leases().Len() != 1 {
		t.Errorf("%d leases, %+v", m.Leases().Len(), seven)
	}
	old := ReplayCommand(m.Store().Revision()+1, nil)
	if _, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, old)[0]); !errors.Is(err, ErrConflict) {
		t.Errorf("changes after another revision: %v", err)
	}
	mustFollow(t, m, TakeOverCommand(), put("a", "1"))
	for _, command := range [][]byte{ReplayCommand(2, nil), CompactReplayCommand(1), TakeOverCommand()} {
		if _, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, command)[0]); !errors.Is(err, ErrNotFollowing) {
			t.Errorf("after it has taken over: %v", err)
		}
	}
	if _, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, FollowCommand(42))[0]); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("with data it follows again: %v", err)
	}
}

// Key a arrives before its lease, lease 8 is removed too early, and c names no lease that exists.
func TestTakeOver_AttachesEveryKeyToItsLease(t *testing.T) {
	root := Identity{Root: true}
	change := func(main int64, key string, id int64) kv.Change {
		return kv.Change{Main: main, Key: []byte(key), Record: kv.NewRecord([]byte(key), nil, main, main, 1, id)}
	}
	for format, want := range map[uint32]string{attachedFormat - 1: `[] []`, attachedFormat: `["a"] ["b"]`} {
		m := newFollower(t)
		mustFollow(t, m, MemberSetCommand(root, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format),
			ReplayLeasesCommand([]lease.Lease{{ID: 8, TTL: 60}, {ID: 10, TTL: 60}}, nil),
			ReplayCommand(1, []kv.Change{change(2, "a", 7), change(3, "b", 8), change(4, "c", 9), change(5, "deleted", 7), {Main: 6, Key: []byte("deleted"), Deleted: true}}),
			ReplayLeasesCommand([]lease.Lease{{ID: 7, TTL: 60}}, []int64{8, 10}), TakeOverCommand())
		seven, _ := m.LeaseKeys(root, 7)
		eight, _ := m.LeaseKeys(root, 8) // gone in the older format
		_, kept := m.Leases().Lookup(10)
		if got := fmt.Sprintf("%q %q", seven, eight); got != want || kept || m.Store().Revision() != 6 {
			t.Errorf("format %d: the leases have %s at revision %d, want %s; one without keys stays: %t", format, got, m.Store().Revision(), want, kept)
		}
	}
}

func TestFollow_ReplacesUsersAndRoles(t *testing.T) {
	m := newFollower(t)
	first := auth.Content{Users: []auth.User{{Name: "ann", NoPassword: true, Roles: []string{"r"}}}, Roles: []auth.Role{{Name: "r"}}, Revision: 5}
	second := auth.Content{Users: []auth.User{{Name: "bob", Hash: []byte("h")}}, Revision: 9}
	for _, c := range []auth.Content{first, second} {
		mustFollow(t, m, ReplayRulesCommand(c))
		if got := m.Rules().Content(); !reflect.DeepEqual(got.Users, c.Users) || len(got.Roles) != len(c.Roles) || got.Revision != c.Revision {
			t.Errorf("%+v, want %+v", got, c)
		}
	}
}

// If a revision changes a key twice, the last change counts, as when etcd's file is
// restored.
func TestReplay_KeepsTheLastChangeOfAKey(t *testing.T) {
	m := newFollower(t)
	record := func(key, value string) kv.Record { return kv.NewRecord([]byte(key), []byte(value), 2, 2, 1, 0) }
	mustFollow(t, m, ReplayCommand(1, []kv.Change{
		{Main: 2, Key: []byte("a"), Record: record("a", "1")}, {Main: 2, Sub: 1, Key: []byte("b"), Record: record("b", "1")}, {Main: 2, Sub: 2, Key: []byte("a"), Record: record("a", "2")},
	}))
	for key, want := range map[string]string{"a": "2", "b": "1"} {
		r, err := m.Range(Identity{Root: true}, &pb.RangeRequest{Key: []byte(key)}, nil)
		if err != nil || len(r.Records) != 1 || string(r.Records[0].Value()) != want {
			t.Errorf("%s: %v, %v", key, r.Records, err)
		}
	}
}

func decodeChanges(body []byte) (after int64, changes []kv.Change, err error) {
	f := fieldReader{rest: body}
	after = f.varint()
	for _, c := range f.changes() {
		c.Key = slices.Clone(c.Key)
		changes = append(changes, c)
	}
	return after, changes, f.err
}

func FuzzReplay_AnyCommand(f *testing.F) {
	f.Add(ReplayCommand(1, []kv.Change{{Main: 2, Key: []byte("abc"), Deleted: true}, {Main: 2, Sub: 1, Key: []byte("abd"), Deleted: true}})[4:])
	f.Add(ReplayCommand(1, []kv.Change{{Main: 2, Key: []byte("a"), Record: kv.NewRecord([]byte("a"), nil, 2, 2, 1, 0)}})[4:])
	f.Fuzz(func(t *testing.T, body []byte) {
		after, changes, err := decodeChanges(body)
		if err != nil {
			return
		}
		for i, c := range changes {
			if i > 0 && changes[i-1].Main == c.Main {
				return // which of them remain depends on their keys
			}
		}
		again, repeated, err := decodeChanges(ReplayCommand(after, changes)[4:])
		if err != nil || again != after || len(repeated) != len(changes) {
			t.Errorf("%d changes after %d became %d after %d, %v", len(changes), after, len(repeated), again, err)
		}
	})
}

// The source has put a and k in one transaction, put k again, and compacted. What is
// left has no gap in its revisions.
func TestPartialReplay_GivesWatchersNoIncompleteHistory(t *testing.T) {
	m := digesting(t)
	mustFollow(t, m, FollowCommand(42))
	change := func(key string, main, version int64) kv.Change {
		return kv.Change{Main: main, Key: []byte(key), Record: kv.NewRecord([]byte(key), nil, 2, main, version, 0)}
	}
	hub := watch.NewHub(m.Store(), watch.Options{})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _ = hub.Run(ctx) }) // it fails with ctx only
	cursor := hub.Watch(kv.Range{Key: []byte("k")}, 0)
	defer cursor.Close()
	mustFollow(t, m, PartialReplayCommand(1, []kv.Change{change("a", 2, 1), change("k", 3, 2)}))
	if got, err := cursor.Next(ctx); !errors.Is(err, kv.ErrCompacted) {
		t.Errorf("the watcher got %v, %v, want %v", got, err, kv.ErrCompacted)
	}
}
