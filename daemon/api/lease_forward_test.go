// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// followerKeeper is the lease keeper of a member that does not lead.
type followerKeeper struct{}

func (followerKeeper) Renew(context.Context, int64) (int64, error) { return 0, lease.ErrNotLeading }
func (followerKeeper) Remaining(int64) (time.Duration, error)      { return 0, lease.ErrNotLeading }
func (followerKeeper) ByExpiry() ([]int64, error)                  { return nil, lease.ErrNotLeading }

// A member that does not lead forwards lease requests to the leader, and tries
// again while a new leader has not started its clocks.
func TestLeaseForward_RenewsAtTheLeader(t *testing.T) {
	var leader LeaseKeeper
	requests := 0
	s := startServer(t, func(c *Config) {
		leader, c.LeaseKeeper = c.LeaseKeeper, followerKeeper{}
		c.ForwardToLeader = func(ctx context.Context, question []byte) ([]byte, error) {
			requests++
			if requests == 1 {
				return HandleForwardedLease(ctx, followerKeeper{}, question)
			}
			return HandleForwardedLease(ctx, leader, question)
		}
	})
	leases := pb.NewLeaseClient(s.dial(t))
	granted, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 100})
	if err != nil {
		t.Fatal(err)
	}
	left, err := leases.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: granted.ID})
	if err != nil || left.TTL < 98 || left.TTL > 100 || requests != 2 {
		t.Errorf("remaining: %v, %v, after %d requests", left, err, requests)
	}
	stream, err := leases.LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ id, want int64 }{{granted.ID, 100}, {granted.ID + 1, 0}} {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: c.id}); err != nil {
			t.Fatal(err)
		}
		if r, err := stream.Recv(); err != nil || r.TTL != c.want {
			t.Errorf("renewed: %v, %v, want a TTL of %d", r, err, c.want)
		}
	}
}

// A lease is gone only if the replicated table says so, whatever a leader responds.
func TestLeaseForward_ReportsNoLiveLeaseAsGone(t *testing.T) {
	var leader LeaseKeeper
	var requests atomic.Int64
	s := startServer(t, func(c *Config) {
		leader, c.LeaseKeeper = c.LeaseKeeper, followerKeeper{}
		c.ForwardToLeader = func(ctx context.Context, request []byte) ([]byte, error) {
			if requests.Add(1)%2 == 1 {
				return []byte{forwardedNotFound}, nil
			}
			return HandleForwardedLease(ctx, leader, request)
		}
	})
	leases := pb.NewLeaseClient(s.dial(t))
	if _, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 100}); err != nil {
		t.Fatal(err)
	}
	if r, err := leases.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 7}); err != nil || r.TTL != 100 {
		t.Errorf("remaining: %v, %v", r, err)
	}
	if ttl, err := s.services.lease.forwarder.askKeeper(t.Context(), forwardRenew, 7); err != nil || ttl != 100 {
		t.Errorf("renewed: %d, %v", ttl, err)
	}
	s.node.fail(nodeFaults{sync: raft.ErrNoLeader})
	if _, err := s.services.lease.forwarder.askKeeper(t.Context(), forwardRenew, 8); !errors.Is(err, raft.ErrNoLeader) {
		t.Errorf("an unknown lease without a quorum: %v", err)
	}
}

func TestLeaseForward_ReportsBothTTLsOfOneGrant(t *testing.T) {
	var leader LeaseKeeper
	meanwhile := make(chan func(), 1)
	s := startServer(t, func(c *Config) {
		leader, c.LeaseKeeper = c.LeaseKeeper, followerKeeper{}
		c.ForwardToLeader = func(ctx context.Context, request []byte) ([]byte, error) {
			if len(meanwhile) > 0 {
				(<-meanwhile)()
			}
			return HandleForwardedLease(ctx, leader, request)
		}
	})
	leases := pb.NewLeaseClient(s.dial(t))
	if _, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 100}); err != nil {
		t.Fatal(err)
	}
	meanwhile <- func() {
		_, revokeErr := leases.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 7})
		_, grantErr := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 900})
		if err := errors.Join(revokeErr, grantErr); err != nil {
			t.Error(err)
		}
	}
	if r, err := leases.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 7}); err != nil || r.TTL != 900 || r.GrantedTTL != 900 {
		t.Errorf("got %v, %v; want both TTLs of the second grant", r, err)
	}
}

// A long list of keys waits for a slot, after the TTLs were read.
func TestLeaseTimeToLive_ListsTheKeysOfTheSameGrant(t *testing.T) {
	s := startServer(t, func(*Config) {})
	conn := s.dial(t)
	leases := pb.NewLeaseClient(conn)
	grant := func(ttl int64, keys int) {
		_, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: ttl})
		for i := 0; i < keys && err == nil; i++ {
			_, err = pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: bytes.Repeat([]byte{byte(i)}, (4<<20)/16), Lease: 7})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	grant(100, 10)
	s.resize(budget.Responses, 16<<20)
	administrator := &admission.Caller{Peer: s.admission.SocketPeer(state.Identity{Root: true}, 0)}
	half := make([]byte, 8<<20)
	first, second := s.admission.CountResponse(administrator, half), s.admission.CountResponse(administrator, half)
	responses := make(chan *pb.LeaseTimeToLiveResponse, 1)
	go func() {
		r, err := leases.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true})
		if err != nil {
			t.Error(err)
		}
		responses <- r
	}()
	testprocess.Eventually(t, "the request waits", func() error {
		if s.admission.Stats().WaitingReads == 0 {
			return errors.New("it does not")
		}
		return nil
	})
	if _, err := leases.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 7}); err != nil {
		t.Error(err)
	}
	grant(900, 1)
	first.Put(nil)
	second.Put(nil)
	if r := <-responses; r.GetGrantedTTL() != 900 || len(r.GetKeys()) != 1 {
		t.Errorf("%d keys with a granted TTL of %d, want both of the second grant", len(r.GetKeys()), r.GetGrantedTTL())
	}
}

// All members list the leases in the leader's order. Without its response, they
// take the order in which another leader would let the leases expire.
func TestLeaseForward_ListsLeasesByExpiry(t *testing.T) {
	var leader LeaseKeeper
	responses := true
	s := startServer(t, func(c *Config) {
		leader, c.LeaseKeeper = c.LeaseKeeper, followerKeeper{}
		c.ForwardToLeader = func(ctx context.Context, question []byte) ([]byte, error) {
			if !responses {
				return nil, errMalformedForward
			}
			return HandleForwardedLease(ctx, leader, question)
		}
	})
	leases := pb.NewLeaseClient(s.dial(t))
	for _, r := range []*pb.LeaseGrantRequest{{ID: 5, TTL: 900}, {ID: 4, TTL: 100}, {ID: -3, TTL: 100}, {ID: 8, TTL: 100}} {
		if _, err := leases.LeaseGrant(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	for _, want := range [][]int64{{8, 5, 4, -3}, {4, -3, 8, 5}} {
		r, err := leases.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var got []int64
		for _, l := range r.Leases {
			got = append(got, l.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("the leader answers: %t; got %v, want %v", responses, got, want)
		}
		responses = false
	}
}

func TestLeaseForward_EmptyResponseIsAnError(t *testing.T) {
	for _, response := range [][]byte{nil, {forwardedOK}, {forwardedOK, 0x80}, {99}} {
		s := startServer(t, func(c *Config) {
			c.ForwardToLeader = func(ctx context.Context, _ []byte) ([]byte, error) { return response, ctx.Err() }
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := s.services.lease.forwarder.forwardLease(ctx, forwardRenew, 7); !errors.Is(err, errMalformedForward) {
			t.Errorf("%x: %v", response, err)
		}
	}
}

func FuzzLeaseForward(f *testing.F) {
	f.Add([]byte{forwardRenew, 4})
	f.Fuzz(func(t *testing.T, question []byte) {
		response, err := HandleForwardedLease(t.Context(), followerKeeper{}, question)
		if err == nil && (len(response) != 1 || response[0] != forwardedNotLeading) || err != nil && !errors.Is(err, errMalformedForward) {
			t.Errorf("%x, %v", response, err)
		}
	})
}
