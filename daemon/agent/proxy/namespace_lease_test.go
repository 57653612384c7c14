// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

func grant(t *testing.T, conn *grpc.ClientConn, id int64) int64 {
	t.Helper()
	r, err := pb.NewLeaseClient(conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: 600})
	if err != nil {
		t.Fatal(err)
	}
	return r.ID
}

// checkLease tries every use of a lease. The last one revokes it.
func checkLease(t *testing.T, conn *grpc.ClientConn, id int64, usable bool) {
	t.Helper()
	ctx, leases, name := t.Context(), pb.NewLeaseClient(conn), fmt.Appendf(nil, "%x", id)
	for _, ctx := range []context.Context{ctx, metadata.AppendToOutgoingContext(ctx, "token", "none")} {
		stream, err := leases.LeaseKeepAlive(ctx)
		if err != nil {
			t.Fatal(err)
		}
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv returns the error
		if r, err := stream.Recv(); err != nil || r.ID != id || r.TTL > 0 != usable {
			t.Errorf("renewal: %v, %v", r, err)
		}
	}
	if r, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id}); err != nil || r.ID != id || r.GrantedTTL > 0 != usable {
		t.Errorf("time to live: %v, %v", r, err)
	}
	check := func(_ any, err error) {
		t.Helper()
		if usable != (err == nil) || err != nil && !strings.Contains(err.Error(), "lease not found") && !strings.Contains(err.Error(), "other keys") {
			t.Errorf("got %v", err)
		}
	}
	put := &pb.PutRequest{Key: name, Lease: id}
	inner := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
	check(pb.NewKVClient(conn).Put(ctx, put))
	check(pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}}))
	check(recipe.NewLockClient(conn).Lock(ctx, &recipe.LockRequest{Name: fmt.Appendf(nil, "lock%x", id), Lease: id}))
	elections := recipe.NewElectionClient(conn)
	check(elections.Campaign(ctx, &recipe.CampaignRequest{Name: name, Lease: id}))
	check(elections.Proclaim(ctx, &recipe.ProclaimRequest{Leader: &recipe.LeaderKey{Name: name, Key: fmt.Appendf(nil, "new%x", id), Lease: id}}))
	check(leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
}

func TestTenantLeases_ServeOnlyTheirOwner(t *testing.T) {
	m := startMember(t)
	tenant := func(namespace string) *grpc.ClientConn { return startProxy(t, m.conn, Options{Namespace: namespace}) }
	owner, restarted, other := tenant("a/"), tenant("a/"), tenant("b/")
	withKey := func(id int64, key string) int64 {
		if _, err := m.kv.Put(t.Context(), &pb.PutRequest{Key: []byte(key), Lease: id}); err != nil {
			t.Fatal(err)
		}
		return id
	}
	for name, c := range map[string]struct {
		lease int64
		user  *grpc.ClientConn
	}{
		"without keys":                      {grant(t, owner, 0), owner},
		"without keys, after a restart":     {grant(t, owner, 0), restarted},
		"with keys, after a restart":        {withKey(grant(t, owner, 0), "a/1"), restarted},
		"with a chosen ID":                  {grant(t, owner, 7), owner},
		"with a chosen ID, after a restart": {withKey(grant(t, owner, 8), "a/2"), restarted},
		"granted by an older agent":         {withKey(grant(t, m.direct, 0), "a/3"), restarted},
		"of no tenant":                      {grant(t, m.direct, 0), m.direct},
	} {
		t.Run(name, func(t *testing.T) {
			checkLease(t, other, c.lease, false)
			checkLease(t, c.user, c.lease, true)
		})
	}
	t.Run("with an ID that another tenant had before", func(t *testing.T) {
		checkLease(t, owner, grant(t, other, 7), false)
	})
}

// Leases outlive an upgrade of the agent.
func TestTenantLeases_KeepTheLayoutOfIDs(t *testing.T) {
	if got := namespace("web/").leaseID(1); got != 0xebdecc {
		t.Errorf("got %#x", got)
	}
}

func TestTenantLeases_ForgetExpiredLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leases := newTenantLeases(&Proxy{namespace: "a/"})
		for id := range int64(maxRememberedLeases) {
			leases.remember(-id, 10, 10)
		}
		if leases.prepareGrant(&pb.LeaseGrantRequest{ID: 7}) == nil {
			t.Error("there is no limit")
		}
		time.Sleep(9 * time.Second) // of the test's own clock
		leases.extend(-1)
		time.Sleep(2 * time.Second)
		if err := leases.prepareGrant(&pb.LeaseGrantRequest{ID: 7}); err != nil || len(leases.remembered) != 1 {
			t.Errorf("%v, with %d leases; want the renewed one", err, len(leases.remembered))
		}
	})
}
