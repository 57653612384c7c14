// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

const queueName = "/queue"

// The IDs of leases.
const (
	sharedLease  = 1 // has size keys
	scratchLease = 2
	firstWaiter  = 3 // and size-1 more
)

func (t *target) grant(ctx context.Context, id int64) error {
	r, err := t.leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: leaseTTL})
	return expect(err, "as the lease's ID", r.GetID(), int(id))
}

func loadLeases(ctx context.Context, t *target) error {
	if err := t.grant(ctx, sharedLease); err != nil {
		return err
	}
	if err := t.putAll(ctx, t.size, 90, fleetKey, clientv3.WithLease(sharedLease)); err != nil {
		return err
	}
	return forEach(t.size, func(i int) error {
		id := int64(firstWaiter + i)
		if err := t.grant(ctx, id); err != nil {
			return err
		}
		_, err := t.kv.Put(ctx, fmt.Sprintf("%s/%x", queueName, id), "candidate", clientv3.WithLease(clientv3.LeaseID(id)))
		return err
	})
}

func renew(ctx context.Context, t *target) error {
	const renewals = 40
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := t.leases.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	first := rand.IntN(t.size)
	for i := range renewals {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(firstWaiter + (first+i)%t.size)}); err != nil {
			return err
		}
	}
	for range renewals {
		r, err := stream.Recv()
		if err := confirm(err, "the lease is renewed", r.GetTTL() > 0); err != nil {
			return err
		}
	}
	return nil
}

func timeToLive(ctx context.Context, t *target) error {
	r, err := t.leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: sharedLease, Keys: true})
	return expect(err, "keys", len(r.GetKeys()), t.size)
}

func listLeases(ctx context.Context, t *target) error {
	r, err := t.leases.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	return expect(err, "leases", len(r.GetLeases()), t.size+1)
}

func grantScratch(ctx context.Context, t *target) error { return t.grant(ctx, scratchLease) }

func revokeScratch(ctx context.Context, t *target) error {
	_, err := t.leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: scratchLease}) // fails if there is no such lease
	return err
}

func lockAndUnlock(ctx context.Context, t *target) error {
	locks := recipe.NewLockClient(t.conn)
	r, err := locks.Lock(ctx, &recipe.LockRequest{Name: []byte("/lock"), Lease: firstWaiter})
	if err := confirm(err, "the lock has a key", len(r.GetKey()) > 0); err != nil {
		return err
	}
	_, err = locks.Unlock(ctx, &recipe.UnlockRequest{Key: r.Key})
	return err
}

func leader(ctx context.Context, t *target) error {
	r, err := recipe.NewElectionClient(t.conn).Leader(ctx, &recipe.LeaderRequest{Name: []byte(queueName)})
	return confirm(err, "a candidate leads", string(r.GetKv().GetValue()) == "candidate")
}

func campaign(ctx context.Context, t *target) error {
	elections := recipe.NewElectionClient(t.conn)
	r, err := elections.Campaign(ctx, &recipe.CampaignRequest{Name: []byte("/election"), Lease: firstWaiter, Value: []byte("first")})
	if err != nil {
		return err
	}
	// Only the leader can proclaim.
	if _, err := elections.Proclaim(ctx, &recipe.ProclaimRequest{Leader: r.Leader, Value: []byte("second")}); err != nil {
		return err
	}
	_, err = elections.Resign(ctx, &recipe.ResignRequest{Leader: r.Leader})
	return err
}
