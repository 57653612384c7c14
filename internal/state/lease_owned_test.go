// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
)

// withOwnedLeases returns a machine in which the user app has the leases 1 and 2, with the keys a and b.
func withOwnedLeases(t *testing.T, format uint32) *Machine {
	t.Helper()
	m, app := newMachine(t), Identity{Name: "app"}
	mustApply(t, m, 1, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: format}),
		FormatCommand(format),
		LeaseGrantCommand(app, &pb.LeaseGrantRequest{ID: 1, TTL: 60}),
		LeaseGrantCommand(app, &pb.LeaseGrantRequest{ID: 2, TTL: 60}),
		PutCommand(app, &pb.PutRequest{Key: []byte("a"), Lease: 1}),
		PutCommand(app, &pb.PutRequest{Key: []byte("b"), Lease: 2}))
	return m
}

func TestRevokeOwned_SkipsAnIDThatAnotherUserWasGranted(t *testing.T) {
	m, root := withOwnedLeases(t, AccessFormat), Identity{Root: true}
	command := RevokeOwnedCommand(root, "app", append(m.Leases().Owned("app"), 3))
	var written []string
	Writes(m.Store(), command, func(r kv.Range) { written = append(written, string(r.Key)) })
	if !slices.Equal(written, []string{"a", "b"}) {
		t.Errorf("a salvage expects writes of %q", written)
	}
	results := mustApply(t, m, 2, LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 1}),
		LeaseGrantCommand(Identity{Name: "other"}, &pb.LeaseGrantRequest{ID: 1, TTL: 60}), command)
	reply, err := ParseResult(results[2])
	if err != nil {
		t.Fatal(err)
	}
	if leases, keys, err := RevokedOf(reply); leases != 1 || keys != 1 || err != nil {
		t.Errorf("%d leases with %d keys were revoked: %v", leases, keys, err)
	}
	if all := m.Leases().All(); len(all) != 1 || all[0].Owner != "other" {
		t.Errorf("%+v are left", all)
	}
}

func TestRevokeOwned_Refusals(t *testing.T) {
	root := Identity{Root: true}
	enableAuth := [][]byte{
		AuthCommand(root, &pb.AuthUserAddRequest{Name: "root"}),
		AuthCommand(root, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}),
		AuthCommand(root, &pb.AuthEnableRequest{}),
	}
	for name, test := range map[string]struct {
		format uint32
		before [][]byte
		caller Identity
		want   error
	}{
		"an older format":  {AccessFormat - 1, nil, root, ErrFormat},
		"a fence":          {AccessFormat, [][]byte{FenceCommand(root, RaiseFence, 7, 0)}, root, ErrFenced},
		"no administrator": {AccessFormat, enableAuth, Identity{}, auth.ErrUserEmpty},
	} {
		m := withOwnedLeases(t, test.format)
		results := mustApply(t, m, 2, append(test.before, RevokeOwnedCommand(test.caller, "app", []int64{1, 2}))...)
		if _, err := ParseResult(results[len(test.before)]); !errors.Is(err, test.want) || m.Leases().Len() != 2 {
			t.Errorf("%s: %v with %d leases left, want %v", name, err, m.Leases().Len(), test.want)
		}
	}
}
