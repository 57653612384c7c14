// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// editingClient connects to an endpoint, and lets edit change each unary response.
func editingClient(t testing.TB, endpoint string, edit func(response any)) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
			err := invoke(ctx, method, request, response, conn, options...)
			if err == nil {
				edit(response)
			}
			return err
		})}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func mustGrant(t testing.TB, client *clientv3.Client) clientv3.LeaseID {
	t.Helper()
	l, err := client.Grant(t.Context(), 600)
	if err != nil {
		t.Fatal(err)
	}
	return l.ID
}

// A list lacks a lease if its member lags, or if the lease is granted just after it.
func TestFollow_KeepsLeasesThatAListLacks(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	from := first.Endpoint()
	source, here := faultyClient(t, nil, from), faultyClient(t, nil, second.Endpoint())
	withKey, without := mustGrant(t, source), mustGrant(t, source)
	mustDo(t, source, clientv3.OpPut("k", "v", clientv3.WithLease(withKey)))
	second.followOnce(t, from)
	stale := editingClient(t, from, func(response any) {
		if r, ok := response.(*pb.LeaseLeasesResponse); ok {
			r.Leases = nil
		}
	})
	if err := newFollower(t, stale, here).TakeOver(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	for id, keys := range map[clientv3.LeaseID]int{withKey: 1, without: 0} {
		if r, err := here.TimeToLive(t.Context(), id, clientv3.WithAttachedKeys()); err != nil || r.GrantedTTL != 600 || len(r.Keys) != keys {
			t.Errorf("the lease with %d keys is %+v, %v", keys, r, err)
		}
	}
}

// The source is lost after a put was replayed, and before the revocation of its lease was.
func TestFollow_AttachesAKeyWhoseLeaseIsRevokedAlready(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	from, to := first.Endpoint(), second.Endpoint()
	second.followOnce(t, from)
	source := faultyClient(t, nil, from)
	id := mustGrant(t, source)
	revision := mustDo(t, source, clientv3.OpPut("k", "v", clientv3.WithLease(id)))
	revoked := editingClient(t, from, func(response any) {
		if r, ok := response.(*pb.LeaseTimeToLiveResponse); ok {
			r.TTL, r.GrantedTTL = -1, 0
		}
	})
	ctx, lose := context.WithCancel(t.Context())
	defer lose()
	here := editingClient(t, to, func(response any) {
		if r, ok := response.(*admin.FollowState); ok && r.Revision == revision {
			lose()
		}
	})
	f := newFollower(t, revoked, here)
	if err := cmp.Or(f.Run(ctx), f.TakeOverWithoutSource(t.Context())); err != nil {
		t.Fatal(err)
	}
	if r, err := here.TimeToLive(t.Context(), id, clientv3.WithAttachedKeys()); err != nil || len(r.Keys) != 1 {
		t.Errorf("the key never expires: its lease is %+v, %v", r, err)
	}
}

// A lease in its grace period shows more time than its TTL.
func TestFollow_GivesLeasesOneGracePeriodOnlyBehindAFence(t *testing.T) {
	t.Parallel()
	first, data := startCleatd(t), "--data-dir="+t.TempDir()
	fenced, forced, from := startCleatd(t, data), startCleatd(t), first.Endpoint()
	source := faultyClient(t, nil, from)
	idle, renewed := mustGrant(t, source), mustGrant(t, source)
	mustDo(t, source, clientv3.OpPut("k", "v"))
	fenced.followOnce(t, from)
	forced.followOnce(t, from)
	check := func(when string, m member, want map[clientv3.LeaseID]bool) {
		t.Helper()
		for id, grace := range want {
			if r, err := editingClient(t, m.Endpoint(), func(any) {}).TimeToLive(t.Context(), id); err != nil || r.TTL > 600 != grace || r.TTL > 720 {
				t.Errorf("%s: lease %x is %+v, %v; want a grace period: %t", when, id, r, err, grace)
			}
		}
	}

	forced.must(t, "follow --take-over --force")
	if _, err := admin.NewFollowClient(faultyClient(t, nil, forced.Endpoint()).ActiveConnection()).TakeOver(t.Context(), &admin.TakeOverRequest{Fenced: true}); err == nil {
		t.Error("a second take-over has succeeded")
	}
	check("after a forced take-over", forced, map[clientv3.LeaseID]bool{idle: false})

	if out := fenced.must(t, "follow --take-over --fence --from="+from); !strings.Contains(out, "leases have a grace period of") {
		t.Errorf("the take-over printed %s", out)
	}
	here := faultyClient(t, nil, fenced.Endpoint())
	_, err := here.KeepAliveOnce(t.Context(), renewed)
	must(t, err)
	want := map[clientv3.LeaseID]bool{idle: true, renewed: false, mustGrant(t, here): false}
	check("after the take-over", fenced, want)
	fenced.Stop()
	check("after a restart", startCleatd(t, data), want)
}

// The grace period is too short to cover a late renewal of a long lease.
func TestTakeOver_ReadsLongLeasesAgainFromTheClosedSource(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	id := mustGrant(t, first.Client(t))
	second.followOnce(t, first.Endpoint())
	var closed atomic.Bool
	source := editingClient(t, first.Endpoint(), func(response any) {
		switch r := response.(type) {
		case *admin.FenceResponse:
			closed.Store(r.Closed)
		case *pb.LeaseTimeToLiveResponse:
			if !closed.Load() { // as if its holder renews just before the closing
				r.TTL = 10
			}
		}
	})
	if err := newFollower(t, source, faultyClient(t, nil, second.Endpoint())).TakeOver(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	if r, err := second.Client(t).TimeToLive(t.Context(), id); err != nil || r.TTL < 300 {
		t.Errorf("the lease has %v, %v", r, err)
	}
}

// The command has not run while the leases changed, so only the take-over can find that out.
func TestTakeOver_SendsNoRequestForEachOfManyLeases(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(t *testing.T) string{
		"etcd":  func(t *testing.T) string { return startEtcd(t) },
		"cleat": func(t *testing.T) string { return startCleatd(t).Endpoint() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, second := start(t), startCleatd(t)
			leases := pb.NewLeaseClient(faultyClient(t, nil, from).ActiveConnection())
			grantMany(t, leases)
			second.followOnce(t, from)
			const revoked, grantedAgain, added = 1, 2, manyLeases + 1
			for _, id := range []int64{revoked, grantedAgain} {
				_, err := leases.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: id})
				must(t, err)
			}
			for _, id := range []int64{grantedAgain, added} {
				_, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: 6000})
				must(t, err)
			}
			var requests atomic.Int64
			source := editingClient(t, from, func(response any) {
				if _, ok := response.(*pb.LeaseTimeToLiveResponse); ok {
					requests.Add(1)
				}
			})
			must(t, newFollower(t, source, faultyClient(t, nil, second.Endpoint())).TakeOver(t.Context(), true))
			if n := requests.Load(); n > 10 {
				t.Errorf("the take-over has asked for %d leases", n)
			}
			for id, ttl := range map[clientv3.LeaseID]int64{revoked: 0, grantedAgain: 6000, added: 6000, manyLeases: 600} {
				r, err := second.Client(t).TimeToLive(t.Context(), id)
				if err != nil || r.GrantedTTL != ttl || r.TTL < ttl-1 {
					t.Errorf("lease %d is %+v, %v; want a TTL of %d", id, r, err, ttl)
				}
			}
		})
	}
}

func TestTakeOver_ReadsEachLeaseIfTheSnapshotFails(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	second.followOnce(t, first.Endpoint())
	grantMany(t, pb.NewLeaseClient(first.Client(t).ActiveConnection()))
	var refusals atomic.Int64
	refuse := func(context.Context, *grpc.StreamDesc, *grpc.ClientConn, string, grpc.Streamer, ...grpc.CallOption) (grpc.ClientStream, error) {
		refusals.Add(1)
		return nil, status.Error(codes.ResourceExhausted, "the disk is full")
	}
	here, err := clientv3.New(clientv3.Config{Endpoints: []string{second.Endpoint()}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(refuse)}})
	must(t, err)
	defer here.Close()
	must(t, newFollower(t, faultyClient(t, nil, first.Endpoint()), here).TakeOver(t.Context(), true))
	if r, err := second.Client(t).Leases(t.Context()); err != nil || len(r.Leases) != manyLeases || refusals.Load() == 0 {
		t.Errorf("after %d refused snapshots, leases are missing: %v", refusals.Load(), err)
	}
}

const manyLeases = 2000

// grantMany grants the leases 1 to manyLeases.
func grantMany(t *testing.T, leases pb.LeaseClient) {
	t.Helper()
	var grants errgroup.Group
	grants.SetLimit(100)
	for i := range int64(manyLeases) {
		grants.Go(func() error {
			_, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1 + i, TTL: 600})
			return err
		})
	}
	must(t, grants.Wait())
}

// The holder of a revoked lease could otherwise renew it here, although its lock is gone.
func TestTakeOver_RemovesALeaseThatALaggingMemberLists(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	const revoked = 1
	grantMany(t, pb.NewLeaseClient(first.Client(t).ActiveConnection()))
	mustDo(t, first.Client(t), clientv3.OpPut("lock", "", clientv3.WithLease(revoked)))
	second.followOnce(t, first.Endpoint())
	_, err := first.Client(t).Revoke(t.Context(), revoked)
	must(t, err)
	var closed, caughtUp atomic.Bool
	source := editingClient(t, first.Endpoint(), func(response any) {
		switch r := response.(type) {
		case *admin.FenceResponse:
			closed.Store(r.Closed)
		case *pb.LeaseLeasesResponse:
			if caughtUp.Load() {
				return
			}
			r.Leases = append(r.Leases, &pb.LeaseStatus{ID: revoked}) // so no earlier comparison removes it
			if closed.Load() {
				r.Header.Revision--
				caughtUp.Store(true)
			}
		}
	})
	must(t, newFollower(t, source, faultyClient(t, nil, second.Endpoint())).TakeOver(t.Context(), true))
	if r, err := second.Client(t).TimeToLive(t.Context(), revoked); err != nil || r.GrantedTTL != 0 {
		t.Errorf("the revoked lease is %+v, %v", r, err)
	}
}

// A database of small keys is small, but its snapshot takes long to compare.
func TestTakeOver_LoadsNoSnapshotOfManyKeysForItsLeases(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	grantMany(t, pb.NewLeaseClient(first.Client(t).ActiveConnection()))
	second.followOnce(t, first.Endpoint())
	var requests atomic.Int64
	source := editingClient(t, first.Endpoint(), func(response any) {
		if _, ok := response.(*pb.LeaseTimeToLiveResponse); ok {
			requests.Add(1)
		}
	})
	here := editingClient(t, second.Endpoint(), func(response any) {
		if r, ok := response.(*pb.RangeResponse); ok {
			r.Count += 100 * manyLeases
		}
	})
	must(t, newFollower(t, source, here).TakeOver(t.Context(), true))
	if n := requests.Load(); n < manyLeases {
		t.Errorf("the take-over has asked for only %d leases", n)
	}
}
