// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// keepAlive renews leases on one stream.
func (s *server) keepAlive(ids ...int64) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	stream, err := pb.NewLeaseClient(s.conn).LeaseKeepAlive(ctx)
	if err != nil {
		s.Fatal(err)
	}
	for _, id := range ids {
		r := &pb.LeaseKeepAliveRequest{ID: id}
		if err := stream.Send(r); err != nil && !errors.Is(err, io.EOF) { // the stream may have ended; Recv returns the error
			s.Fatal(err)
		}
		response, err := stream.Recv()
		s.record(describe(r), outcome(r, response, err))
	}
	_ = stream.CloseSend() // the next line returns the error
	_, err = stream.Recv()
	s.record("end of the stream", errorText(err))
}

func TestLeaseGrant(t *testing.T) { compareWithEtcd(t, tenantVariants, grants) }

func grants(s *server) {
	for _, ttl := range []int64{math.MinInt64, -1, 0, 1, 2, 3, 1000, 8_999_999_999, 9_000_000_000, 9_000_000_001, math.MaxInt64} {
		s.send(&pb.LeaseGrantRequest{TTL: ttl}, &pb.LeaseGrantRequest{TTL: ttl, ID: ttl + 5})
	}
	for _, id := range []int64{70, 70, -70, -70, math.MaxInt64, math.MinInt64} {
		s.send(&pb.LeaseGrantRequest{ID: id, TTL: 1000}, &pb.LeaseGrantRequest{ID: id, TTL: 9_000_000_001})
	}
	s.send(allKeys(), put("a", ""))
}

func TestLeaseRevoke(t *testing.T) { compareWithEtcd(t, grpcVariants, revocations) }

func revocations(s *server) {
	s.send(&pb.LeaseRevokeRequest{}, &pb.LeaseRevokeRequest{ID: 99}, &pb.LeaseRevokeRequest{ID: -1})
	s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 1000}, &pb.LeaseGrantRequest{ID: 8, TTL: 1000}, &pb.LeaseGrantRequest{ID: 9, TTL: 1000})
	// Revoking a lease without keys makes no revision.
	s.send(put("a", ""), &pb.LeaseRevokeRequest{ID: 9}, &pb.LeaseRevokeRequest{ID: 9}, put("a", ""))
	for _, key := range []string{"d", "b", "c", "a", "b"} {
		s.send(&pb.PutRequest{Key: []byte(key), Value: []byte(key), Lease: 7})
	}
	// A key that was moved to another lease, or to none, is not deleted.
	s.send(&pb.PutRequest{Key: []byte("c"), Lease: 8}, put("d", "free"), del("b", ""), &pb.PutRequest{Key: []byte("e"), Lease: 7})
	s.send(&pb.LeaseTimeToLiveRequest{ID: 7, Keys: true}, &pb.LeaseRevokeRequest{ID: 7}, allKeys())
	s.send(&pb.PutRequest{Key: []byte("a"), Lease: 7}, &pb.LeaseGrantRequest{ID: 7, TTL: 1000}, &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true})
	s.send(txnThen(opDelete("c", ""), op(&pb.PutRequest{Key: []byte("f"), Lease: 8})), &pb.LeaseTimeToLiveRequest{ID: 8, Keys: true})
	s.send(&pb.LeaseRevokeRequest{ID: 8}, allKeys())
	readEveryRevision(s, 20)
	s.send(&pb.HashKVRequest{})
}

// The keys of a revoked lease are deleted in one revision, sorted by key.
func TestLeaseRevokeInOneRevision(t *testing.T) {
	compareWithEtcd(t, sampled(grpcVariants), revocationOfMany)
}

func revocationOfMany(s *server) {
	s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 1000})
	for i := range 50 {
		s.send(&pb.PutRequest{Key: fmt.Appendf(nil, "k%02d", i*37%50), Lease: 7})
	}
	w := s.openWatch()
	id := w.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true})
	s.send(&pb.LeaseRevokeRequest{ID: 7}, allKeys(), &pb.HashKVRequest{})
	w.awaitRevision(id, 52)
	w.finish()
}

func TestLeaseTimeToLiveAndList(t *testing.T) { compareWithEtcd(t, tenantVariants, leaseLists) }

func leaseLists(s *server) {
	s.send(&pb.LeaseLeasesRequest{}, &pb.LeaseTimeToLiveRequest{}, &pb.LeaseTimeToLiveRequest{ID: 99, Keys: true}, &pb.LeaseTimeToLiveRequest{ID: -1})
	for _, id := range []int64{20, 7, -3, 11} {
		s.send(&pb.LeaseGrantRequest{ID: id, TTL: 1000})
	}
	s.send(&pb.LeaseGrantRequest{ID: 30, TTL: 500})
	s.send(&pb.LeaseLeasesRequest{}, put("x", ""), &pb.LeaseLeasesRequest{})
	s.keepAlive(7)
	for _, key := range []string{"c", "a", "\x00", "b"} {
		s.send(&pb.PutRequest{Key: []byte(key), Lease: 7})
	}
	for _, id := range []int64{7, -3} {
		s.send(&pb.LeaseTimeToLiveRequest{ID: id}, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
	}
	s.send(&pb.LeaseRevokeRequest{ID: -3}, &pb.LeaseLeasesRequest{}, &pb.LeaseTimeToLiveRequest{ID: -3})
}

func TestLeaseLeases_OrderedByExpiry(t *testing.T) {
	compareWithEtcd(t, sampled(grpcVariants), leaseOrder)
}

func leaseOrder(s *server) {
	for _, id := range []int64{20, 7, -3, 11} {
		s.send(&pb.LeaseGrantRequest{ID: id, TTL: 1000})
	}
	s.send(&pb.LeaseGrantRequest{ID: 30, TTL: 500})
	s.recordLeaseOrder()
	s.keepAlive(7)
	s.recordLeaseOrder()
}

// recordLeaseOrder records the leases in the order of the response. Other steps do not
// compare it, because an etcd that does not lead returns them in any order.
func (s *server) recordLeaseOrder() {
	response, err := pb.NewLeaseClient(s.conn).LeaseLeases(s.Context(), &pb.LeaseLeasesRequest{})
	var ids []int64
	for _, l := range response.GetLeases() {
		ids = append(ids, l.ID)
	}
	s.record("leases by expiry", fmt.Sprint(ids, err))
}

func TestLeaseKeepAlive(t *testing.T) { compareWithEtcd(t, tenantVariants, keepAlives) }

func keepAlives(s *server) {
	s.keepAlive(99, 0, -1, 99)
	s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 1000}, &pb.LeaseGrantRequest{ID: 8, TTL: 500})
	s.keepAlive(7, 7, 99, 8)
	s.send(put("a", ""))
	s.keepAlive(7)
	s.send(&pb.LeaseRevokeRequest{ID: 7})
	s.keepAlive(7, 8)
	s.keepAlive()
}

// The keys of an expired lease are deleted in one revision.
func TestLeaseExpires(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket}, func(s *server) {
		w := s.openWatch()
		id := w.watch("\x00", "\x00", 0)
		s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 5})
		s.send(txnThen(op(&pb.PutRequest{Key: []byte("b"), Lease: 7}), op(&pb.PutRequest{Key: []byte("a"), Lease: 7})))
		w.awaitRevision(id, 3)
		w.finish()
		s.send(allKeys(), &pb.LeaseRevokeRequest{ID: 7}, &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true}, &pb.LeaseLeasesRequest{},
			&pb.PutRequest{Key: []byte("c"), Lease: 7}, &pb.HashKVRequest{})
		s.keepAlive(7)
	})
}
