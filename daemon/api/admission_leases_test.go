// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
)

func TestLeases_ListsAreAdmittedAsReads(t *testing.T) {
	s := startServer(t, nil)
	conn, ctx := s.dial(t), t.Context()
	leases := pb.NewLeaseClient(conn)
	const unmeteredBytes = 512 << 10 // smaller reads reserve nothing
	const many = 2 * unmeteredBytes / listedLeaseBytes
	var grants [][]byte
	for id := range int64(many) {
		grants = append(grants, state.LeaseGrantCommand(state.Identity{Root: true}, &pb.LeaseGrantRequest{ID: 1 + id, TTL: 100}))
	}
	for i := range 10 {
		key := fmt.Append(nil, i, strings.Repeat("k", unmeteredBytes/5))
		grants = append(grants, state.PutCommand(state.Identity{Root: true}, &pb.PutRequest{Key: key, Lease: 1}))
	}
	for _, command := range grants {
		if _, err := s.config.Node.Propose(ctx, command); err != nil {
			t.Fatal(err)
		}
	}
	all, err := leases.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if len(all.GetLeases()) != many || all.GetHeader().GetRevision() != 11 {
		t.Errorf("%d leases, header %v: %v", len(all.GetLeases()), all.GetHeader(), err)
	}
	one, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true})
	if len(one.GetKeys()) != 10 || one.GetGrantedTTL() != 100 {
		t.Errorf("%d keys, TTL %d: %v", len(one.GetKeys()), one.GetGrantedTTL(), err)
	}

	s.resize(budget.Responses, unmeteredBytes/2)
	_, err = leases.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	wantStatus(t, "the leases", err, admission.ErrTooLarge)
	_, err = leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1, Keys: true})
	wantStatus(t, "the keys of a lease", err, admission.ErrTooLarge)
	s.accessesOf(t, "writes", func() { _, err = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1}) })
	wantStatus(t, "a revocation with the access log", err, errTooManyLoggedKeys)
	_, err = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1})
	wantStatus(t, "a revocation without it", err, nil)
}
