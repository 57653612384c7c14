// SPDX-License-Identifier: Apache-2.0

package state

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/lease"
)

func TestLease_IsLoadedWithItsKeys(t *testing.T) {
	fs := vfs.NewMem()
	m := openMachine(t, fs, func(err error) { t.Errorf("fatal: %v", err) })
	root := Identity{Root: true}
	mustApply(t, m, 1,
		LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 5, TTL: 60}),
		PutCommand(root, &pb.PutRequest{Key: []byte("a"), Lease: 5}))
	if err := m.Store().Close(); err != nil {
		t.Fatal(err)
	}
	again := openMachine(t, fs, func(err error) { t.Errorf("fatal: %v", err) })
	if _, known := again.Leases().Lookup(5); !known {
		t.Fatal("the lease is missing")
	}
	mustApply(t, again, 2, LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 5}))
	if r, err := again.Range(root, &pb.RangeRequest{Key: []byte("a")}, nil); err != nil || r.Count != 0 {
		t.Errorf("the key still exists without its lease: %+v %v", r, err)
	}
}

// The expiry is committed after other commands; the lease that it names may be
// gone.
func TestLeaseExpiry_IgnoresLeasesGrantedAgain(t *testing.T) {
	m := newMachine(t)
	root := Identity{Root: true}
	grant := LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 5, TTL: 60})
	alive := func() bool {
		t.Helper()
		r, err := m.Range(root, &pb.RangeRequest{Key: []byte("a")}, nil)
		if err != nil {
			t.Fatal(err)
		}
		_, known := m.Leases().Lookup(5)
		if known != (r.Count == 1) {
			t.Fatalf("lease there: %v, its keys: %d", known, r.Count)
		}
		return known
	}
	mustApply(t, m, 1, grant)
	chosen := m.Leases().All()[0].Ref()
	mustApply(t, m, 2, LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 5}), grant,
		PutCommand(root, &pb.PutRequest{Key: []byte("a"), Lease: 5}), ExpireCommand(term, []lease.Ref{chosen}))
	mustApply(t, m, 3, CheckpointCommand(term, map[lease.Ref]int64{chosen: 1}))
	if l, _ := m.Leases().Lookup(5); l.Remaining != 60 {
		t.Errorf("%d s remain after the checkpoint of the first grant, want 60", l.Remaining)
	}
	mustApply(t, m, 4, CheckpointCommand(term, map[lease.Ref]int64{m.Leases().All()[0].Ref(): 30}))
	if l, _ := m.Leases().Lookup(5); l.Remaining != 30 {
		t.Errorf("%d s remain after a checkpoint, want 30", l.Remaining)
	}
	if !alive() {
		t.Fatal("the expiry of the first grant ended the second")
	}
	mustApply(t, m, 5, ExpireCommand(term, []lease.Ref{chosen, m.Leases().All()[0].Ref()}))
	if alive() {
		t.Error("the second grant survived its own expiry")
	}
}

// A leader that was suspended may propose by its old clock after another leader
// has renewed the lease.
func TestLeaseExpiry_OfAnOldTermIsIgnored(t *testing.T) {
	m := newMachine(t)
	mustApply(t, m, 1, LeaseGrantCommand(Identity{Root: true}, &pb.LeaseGrantRequest{ID: 5, TTL: 60}))
	l, _ := m.Leases().Lookup(5)
	mustApply(t, m, 2, ExpireCommand(term-1, []lease.Ref{l.Ref()}), CheckpointCommand(term-1, map[lease.Ref]int64{l.Ref(): 1}))
	if after, _ := m.Leases().Lookup(5); after != l {
		t.Errorf("after commands of an older term: %+v, want %+v", after, l)
	}
}

func TestLease_HasAnOwnerFromAccessFormatOn(t *testing.T) {
	fs := vfs.NewMem()
	m := openMachine(t, fs, func(err error) { t.Errorf("fatal: %v", err) })
	grant := func(user string, id int64) []byte {
		return LeaseGrantCommand(Identity{Name: user}, &pb.LeaseGrantRequest{ID: id, TTL: 60})
	}
	mustApply(t, m, 1, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}),
		FormatCommand(AccessFormat-1), grant("app", 1), FormatCommand(AccessFormat), grant("app", 2), grant("", 3))
	mustApply(t, m, 2, CheckpointCommand(term, map[lease.Ref]int64{{ID: 1, Granted: 1}: 30, {ID: 2, Granted: 1}: 30}))
	if err := m.Store().Close(); err != nil {
		t.Fatal(err)
	}
	again := openMachine(t, fs, func(err error) { t.Errorf("fatal: %v", err) })
	for id, want := range map[int64]string{1: "", 2: "app", 3: ""} {
		if l, known := again.Leases().Lookup(id); !known || l.Owner != want {
			t.Errorf("lease %d after a restart: %+v, want the owner %q", id, l, want)
		}
	}
}
