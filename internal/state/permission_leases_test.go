// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/lease"
)

func TestLeaseWriters_CostDoesNotGrowWithPermissions(t *testing.T) {
	steps := func(ranges int) uint64 {
		m := newAuthMachine(t)
		for i := range ranges {
			command(t, m, granted(fmt.Sprint("p", i), ""))
		}
		alice := Identity{Name: "alice", Revision: m.Rules().Revision}
		mustApply(t, m, m.AppliedIndex()+1, LeaseGrantCommand(alice, &pb.LeaseGrantRequest{ID: 1, TTL: 10}))
		before := m.Store().BatchSteps()
		for i := range ranges {
			mustApply(t, m, m.AppliedIndex()+1, PutCommand(alice, &pb.PutRequest{Key: fmt.Append(nil, "p", i), Lease: 1}))
		}
		return m.Store().BatchSteps() - before
	}
	if few, many := steps(20), steps(200); many > 10*few {
		t.Errorf("%d steps for 20 keys with a permission each, %d for 200", few, many)
	}
}

func TestLeaseWriters_AgreeWithACheckOfEveryKey(t *testing.T) {
	t.Run("an ordinary user", func(t *testing.T) { checkLeaseWriters(t, newAuthMachine(t), false) })
	t.Run("an administrator behind a wildcard", func(t *testing.T) {
		m := newAuthMachine(t)
		mustApply(t, m, m.AppliedIndex()+1, MemberSetCommand(administrator, Member{ID: 1, Name: "one", Format: Format}),
			FormatCommand(Format), AuthCommand(administrator, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"}))
		checkLeaseWriters(t, m, true)
	})
}

func checkLeaseWriters(t *testing.T, m *Machine, wildcard bool) {
	random := rand.New(rand.NewPCG(1, 2))
	denied := 0
	for i := range 3000 {
		id, alice := 1+random.Int64N(2), Identity{Name: "alice", Revision: m.Rules().Revision, Wildcard: wildcard}
		other := [][]byte{
			LeaseGrantCommand(administrator, &pb.LeaseGrantRequest{ID: id, TTL: 10}),
			LeaseRevokeCommand(administrator, &pb.LeaseRevokeRequest{ID: id}),
			PutCommand(administrator, &pb.PutRequest{Key: []byte("x"), Lease: id}),
			PutCommand(administrator, &pb.PutRequest{Key: []byte("y"), Lease: id}),
			put("y", ""),
			AuthCommand(administrator, granted("x", "")),
			AuthCommand(administrator, &pb.AuthRoleRevokePermissionRequest{Role: "writer", Key: []byte("x")}),
		}
		mustApply(t, m, m.AppliedIndex()+1, other[random.IntN(len(other))])
		keys, _ := m.leases.Keys(leaseReader{m.store}, id) // a missing lease has none
		var want error
		for _, key := range append(keys, []byte("a")) {
			if want == nil {
				want = m.Rules().CheckWrite(auth.Caller(alice), key, nil)
			}
		}
		_, got := ParseResult(mustApply(t, m, m.AppliedIndex()+1, PutCommand(alice, &pb.PutRequest{Key: []byte("a"), Lease: id}))[0])
		if !errors.Is(got, want) && (want != nil || !errors.Is(got, lease.ErrNotFound)) {
			t.Fatalf("step %d, keys %q: %v, want %v", i, keys, got, want)
		}
		if errors.Is(got, auth.ErrDenied) {
			denied++
		}
	}
	if denied == 0 {
		t.Error("no put was denied")
	}
}
