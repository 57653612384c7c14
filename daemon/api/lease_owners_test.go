// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/state"
)

// grantTo grants leases with the IDs from first on, and attaches keys to each. No member remembers
// who did, as after a restart.
func (s *testServer) grantTo(t *testing.T, user string, first, leases int64, keys int) {
	t.Helper()
	for id := first; id < first+leases; id++ {
		s.apply(t, state.LeaseGrantCommand(state.Identity{Name: user}, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
		for i := range keys {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "%s/%d/%x", user, i, id), Lease: id}
			s.apply(t, state.PutCommand(state.Identity{Root: true}, put))
		}
	}
}

// roomForLeases leaves the member memory for that many leases.
func (s *testServer) roomForLeases(n int64) { s.resize(budget.Sessions, n*256*7/2) }

func TestLeases_UserThatLeaksIsRefusedBeforeOthers(t *testing.T) {
	s := startServer(t, nil)
	s.roomForLeases(1024)
	grant := func(c call) error {
		return errorOf(s.services.lease.leaseGrant(t.Context(), c, &pb.LeaseGrantRequest{TTL: 600}))
	}
	var leaking sync.WaitGroup
	for range 16 {
		leaking.Go(func() {
			for grant(s.callFrom(t, state.Identity{Name: "noisy"})) == nil {
			}
		})
	}
	leaking.Wait()
	err := grant(s.callFrom(t, state.Identity{Name: "noisy"}))
	if status.Code(err) != codes.ResourceExhausted || s.config.Machine.Leases().Len() != 853 {
		t.Errorf("after %d leases: %v", s.config.Machine.Leases().Len(), err)
	}
	quiet := s.callFrom(t, state.Identity{Name: "quiet"})
	wantStatus(t, "another user's grant", grant(quiet), nil)
	lock := &recipe.LockRequest{Name: []byte("lock"), Lease: s.config.Machine.Leases().Owned("quiet")[0]}
	wantStatus(t, "its lock", errorOf(s.services.recipe.lock(t.Context(), quiet, lock)), nil)

	want := []*admin.LimitUse{
		{Kind: admin.LimitUse_LEASES, Subject: []byte("noisy"), Used: 853, Limit: 852, Reached: true},
		{Kind: admin.LimitUse_LEASES, Subject: []byte("quiet"), Used: 1, Limit: 95},
	}
	if got := s.Limits(); !slices.EqualFunc(got, want, func(a, b *admin.LimitUse) bool { return proto.Equal(a, b) }) {
		t.Errorf("limits %v, want %v", got, want)
	}
	wantStatus(t, "the administrator's grant", grant(s.callFrom(t, state.Identity{Root: true, Name: "noisy"})), nil)
}

func TestLeaseLimits_HaveTheLargestOwnersAndAllNearTheirLimit(t *testing.T) {
	s := startServer(t, nil)
	s.grantTo(t, "", 1000, 1000, 0)
	for i := range int64(20) {
		s.grantTo(t, fmt.Sprint("user", i), 1+2*i, 1+min(i/8, 1), 0) // twelve users have two
	}
	if got := s.Limits(); len(got) != reportedOwners || got[reportedOwners-1].Used != 2 || got[0].Reached {
		t.Errorf("with much room: %v", got)
	}
	s.roomForLeases(1024) // every user gets two
	if got := s.Limits(); len(got) != 12 || !got[11].Reached {
		t.Errorf("with a full table: %v", got)
	}
}

func TestLeases_ListsHaveTheStoredOwner(t *testing.T) {
	s := startServer(t, nil)
	s.grantTo(t, "app", 1, 1, 1)
	c := admin.NewActivityClient(s.dial(t))
	leases, err := c.Leases(t.Context(), &admin.LeasesRequest{Limit: 1})
	if err != nil || leases.Leases[0].Owner.GetUser() != "app" {
		t.Errorf("leases: %v, %v", leases, err)
	}
	locks, err := c.Locks(t.Context(), &admin.LocksRequest{Limit: 1})
	if err != nil || locks.Locks[0].Contenders[0].Lease.Owner.GetUser() != "app" {
		t.Errorf("locks: %v, %v", locks, err)
	}
}

func (s *testServer) wantRevoked(t *testing.T, r *admin.RevokeLeasesRequest, leases, keys int64) {
	t.Helper()
	got, err := admin.NewActivityClient(s.dial(t)).RevokeLeases(t.Context(), r)
	if err != nil || got.Leases != leases || got.Keys != keys {
		t.Errorf("%v: %v, %v; want %d leases with %d keys", r, got, err, leases, keys)
	}
}

func TestRevokeLeases_RevokesOnlyThoseOfTheOwner(t *testing.T) {
	s := startServer(t, nil)
	s.grantTo(t, "noisy", -300, 300, 2)
	s.grantTo(t, "quiet", 1, 1, 1)
	s.grantTo(t, "", 2, 1, 1)
	s.wantRevoked(t, &admin.RevokeLeasesRequest{Owner: "noisy", DryRun: true}, 300, 600)
	batches := 0
	s.node.fail(nodeFaults{onPropose: func([]byte) { batches++ }})
	log := s.accessesOf(t, "writes", func() { s.wantRevoked(t, &admin.RevokeLeasesRequest{Owner: "noisy"}, 300, 600) })
	if n := strings.Count(log, `{"key":"noisy/`); n != 600 || !strings.Contains(log, "RevokeLeases") || batches < 2 {
		t.Errorf("%d batches; the access log has %d keys", batches, n)
	}
	s.wantRevoked(t, &admin.RevokeLeasesRequest{Owner: "noisy"}, 0, 0)
	left, err := pb.NewKVClient(s.dial(t)).Range(t.Context(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil || left.Count != 2 || s.config.Machine.Leases().Len() != 2 {
		t.Errorf("%d leases are left, with %v: %v", s.config.Machine.Leases().Len(), left, err)
	}
}

func TestRevokeLeases_ContinuesAfterAnInterruption(t *testing.T) {
	s := startServer(t, nil)
	s.grantTo(t, "noisy", 1, 600, 0)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.node.fail(nodeFaults{onPropose: func([]byte) { cancel() }})
	root, request := s.callFrom(t, state.Identity{Root: true}), &admin.RevokeLeasesRequest{Owner: "noisy"}
	if _, err := s.services.lease.revokeOwned(ctx, root, request); err == nil {
		t.Error("a canceled call has succeeded")
	}
	s.wantRevoked(t, request, 600-512, 0)
}

// fullDisks has no space for deletes.
type fullDisks struct{}

func (fullDisks) Limit() (int64, bool)             { return 1, true }
func (fullDisks) Reserve(int64) (func(bool), bool) { return nil, false }

func TestRevokeLeases_Refusals(t *testing.T) {
	s := startServer(t, func(c *Config) { c.Deletes = fullDisks{} })
	s.grantTo(t, "alice", 1, 1, 1)
	s.enableAuth(t)
	revoke := func(ctx context.Context, owner string) error {
		return errorOf(admin.NewActivityClient(s.dial(t)).RevokeLeases(ctx, &admin.RevokeLeasesRequest{Owner: owner}))
	}
	wantStatus(t, "a user", revoke(s.asAlice(t), "alice"), rpctypes.ErrGRPCPermissionDenied)
	wantStatus(t, "no owner", revoke(t.Context(), ""), errNoOwner)
	wantStatus(t, "full disks", revoke(t.Context(), "alice"),
		status.Error(codes.ResourceExhausted, "cleat: lease 0000000000000001: "+rpctypes.ErrNoSpace.Error()))
	if n := s.config.Machine.Leases().Len(); n != 1 {
		t.Errorf("%d leases are left", n)
	}
}
