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
	"google.golang.org/grpc"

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
