// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"flag"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/lease"
)

var leases = flag.Int("leases", 1000, "how many leases a member holds and lets expire")

// leaseClients holds many leases at one member, each with a key.
type leaseClients struct {
	*testMember
	ids []clientv3.LeaseID // of key i
}

func (c *leaseClients) key(i int) string { return fmt.Sprintf("leased/%06d", i) }

// isKeptAlive reports whether a client renews the lease, which is so for every
// hundredth.
func (c *leaseClients) isKeptAlive(i int) bool { return i%100 == 0 }

// ttl is long enough to grant all leases before the first one expires. Renewed
// leases have the shortest.
func (c *leaseClients) ttl(i int) int64 {
	if c.isKeptAlive(i) {
		return 6
	}
	return int64(15 + len(c.ids)/500)
}

// grant creates the leases and keys from many clients at once, and keeps some
// alive until ctx ends.
func (c *leaseClients) grant(ctx context.Context) error {
	group, within := errgroup.WithContext(c.t.Context())
	group.SetLimit(64)
	for i := range c.ids {
		group.Go(func() error {
			granted, err := c.client.Grant(within, c.ttl(i))
			if err != nil {
				return err
			}
			c.ids[i] = granted.ID
			if _, err = c.client.Put(within, c.key(i), "", clientv3.WithLease(granted.ID)); err != nil || !c.isKeptAlive(i) {
				return err
			}
			responses, err := c.client.KeepAlive(ctx, granted.ID)
			if err == nil {
				go func() {
					for range responses { // ends with ctx or the client
					}
				}()
			}
			return err
		})
	}
	return group.Wait()
}

// awaitExpiry waits until only renewed leases are left, and returns how often
// each key was deleted.
func (c *leaseClients) awaitExpiry(ctx context.Context, deleted clientv3.WatchChan, left int) (map[string]int, error) {
	times := make(map[string]int)
	for left > 0 {
		select {
		case <-ctx.Done():
			return times, fmt.Errorf("%d keys have not been deleted: %w", left, ctx.Err())
		case r, open := <-deleted:
			if err := r.Err(); err != nil || !open {
				return times, fmt.Errorf("the watcher ended with %d keys left: %w", left, err)
			}
			for _, e := range r.Events {
				times[string(e.Kv.Key)]++
			}
			left -= len(r.Events)
		}
	}
	return times, nil
}

// checkLeasesLeft checks the number of leases and keys.
func (c *leaseClients) checkLeasesLeft(want int) {
	c.t.Helper()
	held, err := c.client.Leases(testContext(c.t))
	if err != nil || len(held.Leases) != want {
		c.t.Errorf("%d leases are left (%v), want %d", len(held.Leases), err, want)
	}
	keys, err := c.client.Get(testContext(c.t), "leased/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || keys.Count != int64(want) {
		c.t.Errorf("%d keys are left (%v), want %d", keys.Count, err, want)
	}
}

// Every key is deleted once, and none remains.
func TestLeaseExpiry_ThousandsOfLeases(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for leases of seconds")
	}
	c := &leaseClients{testMember: startMember(t, testOptions(t, t.TempDir())), ids: make([]clientv3.LeaseID, *leases)}
	renewing, stop := context.WithCancel(t.Context())
	defer stop()
	ending, cancel := context.WithTimeout(t.Context(), testTimeout+time.Duration(*leases)*10*time.Millisecond)
	defer cancel()
	deleted := c.client.Watch(ending, "leased/", clientv3.WithPrefix(), clientv3.WithFilterPut(), clientv3.WithCreatedNotify())
	nextResponse(t, deleted)
	if err := c.grant(renewing); err != nil {
		t.Fatal(err)
	}
	c.checkLeasesLeft(len(c.ids))
	kept := (len(c.ids) + 99) / 100
	times, err := c.awaitExpiry(ending, deleted, len(c.ids)-kept)
	if err != nil {
		t.Fatal(err)
	}
	for i := range c.ids {
		want := 1
		if c.isKeptAlive(i) {
			want = 0
		}
		if got := times[c.key(i)]; got != want {
			t.Fatalf("key %d, renewed %v, was deleted %d times", i, c.isKeptAlive(i), got)
		}
	}
	c.checkLeasesLeft(kept)
	stop()
	times, err = c.awaitExpiry(ending, deleted, kept)
	if err != nil {
		t.Errorf("after the last renewal: %v, %v", times, err)
	}
	c.checkLeasesLeft(0)
	if err := c.shutdown(); err != nil {
		t.Error(err)
	}
}

// The stream stays at the follower while leadership is transferred, and while
// the leader stops.
func TestLeaseKeepAlive_AcrossLeaderChange(t *testing.T) {
	const ttl = 8 // the minimum with the election timeout of leaderFirst
	members := leaderFirst(t)
	old, next, third := members[0], members[1], members[2]
	lease, err := third.client.Grant(testContext(t), ttl)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := pb.NewLeaseClient(third.grpcConn()).LeaseKeepAlive(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	keep := func() {
		t.Helper()
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}); err != nil {
			t.Fatal(err)
		}
		if r, err := stream.Recv(); err != nil || r.TTL != ttl {
			t.Fatalf("kept alive: %v, %v", r, err)
		}
	}
	keep()
	if _, err := old.client.MoveLeader(testContext(t), next.d.process.Dir.MemberID()); err != nil {
		t.Fatal(err)
	}
	keep()

	ctx, stop := context.WithCancel(testContext(t))
	defer stop()
	kept, err := third.client.KeepAlive(ctx, lease.ID)
	if err != nil {
		t.Fatal(err)
	}
	if r := <-kept; r == nil {
		t.Fatal("not kept alive")
	}
	if err := next.shutdown(); err != nil {
		t.Fatal(err)
	}
	for range 5 { // for longer than its TTL
		if r, open := <-kept; !open || r.TTL != ttl {
			t.Fatalf("without its leader: %v", r)
		}
	}
}

// A leader that was paused for longer than the TTL finds all leases expired when
// it resumes. It may propose that before it learns of the new leader, which
// receives the proposal.
func TestLeaseExpiry_NotByAFormerLeader(t *testing.T) {
	members := leaderFirst(t)
	old, next := members[0], members[1]
	granted, err := next.client.Grant(testContext(t), 600)
	if err != nil {
		t.Fatal(err)
	}
	leases := func() []lease.Ref {
		t.Helper()
		if err := next.member().consensus.node.AwaitReadIndex(testContext(t)); err != nil {
			t.Fatal(err)
		}
		l, known := next.member().storage.machine.Leases().Lookup(int64(granted.ID))
		if !known {
			return nil
		}
		return []lease.Ref{l.Ref()}
	}
	refs, term := leases(), old.member().consensus.node.Status().Term
	if _, err := old.client.MoveLeader(testContext(t), next.d.process.Dir.MemberID()); err != nil {
		t.Fatal(err)
	}
	if err := old.member().services.keeper.proposeExpiry(testContext(t), term, refs); err != nil {
		t.Fatal(err)
	}
	if len(leases()) != 1 {
		t.Fatal("a lease of 600 seconds ended by the clock of a deposed leader")
	}
	if err := old.member().services.keeper.proposeExpiry(testContext(t), next.member().consensus.node.Status().Term, refs); err != nil {
		t.Fatal(err)
	}
	if len(leases()) != 0 {
		t.Error("the leader's command did not end the lease")
	}
}

// Followers forward lease requests to the leader.
func TestLease_AtAFollower(t *testing.T) {
	c := leaderFirst(t)[2].client
	l, err := c.Grant(testContext(t), 100)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Put(testContext(t), "k", "v", clientv3.WithLease(l.ID)); err != nil {
		t.Fatal(err)
	}
	if r, err := c.KeepAliveOnce(testContext(t), l.ID); err != nil || r.TTL != 100 {
		t.Errorf("keep alive: %v, %v", r, err)
	}
	if r, err := c.TimeToLive(testContext(t), l.ID, clientv3.WithAttachedKeys()); err != nil || r.TTL < 30 || len(r.Keys) != 1 {
		t.Errorf("time to live: %v, %v", r, err)
	}
	if _, err := c.Revoke(testContext(t), l.ID); err != nil {
		t.Fatal(err)
	}
	if r, err := c.Get(testContext(t), "k"); err != nil || len(r.Kvs) != 0 {
		t.Errorf("its key: %v, %v", r, err)
	}
	short, err := c.Grant(testContext(t), 8)
	if err != nil {
		t.Fatal(err)
	}
	watched := c.Watch(testContext(t), "k")
	if _, err := c.Put(testContext(t), "k", "v", clientv3.WithLease(short.ID)); err != nil {
		t.Fatal(err)
	}
	for want := range 2 {
		select {
		case w := <-watched:
			if len(w.Events) != 1 || int(w.Events[0].Type) != want {
				t.Fatalf("event %d: %+v", want, w)
			}
		case <-time.After(testTimeout):
			t.Fatal("nothing seen")
		}
	}
}
