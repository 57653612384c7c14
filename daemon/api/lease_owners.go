// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
)

// reportedOwners is how many of the users with the most leases are reported, however few they have.
const reportedOwners = 10

// leaseLimits returns the users with the most leases, and all who have more than half of their limit.
func (s *Server) leaseLimits() []*admin.LimitUse {
	counts, all := s.config.Machine.Leases().Counts(), 0
	for _, n := range counts {
		all += n
	}
	delete(counts, "")
	var uses []*admin.LimitUse
	for owner, n := range counts {
		limit := s.admission.LeaseLimit(all - n)
		uses = append(uses, &admin.LimitUse{
			Kind: admin.LimitUse_LEASES, Subject: []byte(owner), Used: int64(n), Limit: int64(limit), Reached: n >= limit,
		})
	}
	slices.SortFunc(uses, func(a, b *admin.LimitUse) int {
		return cmp.Or(cmp.Compare(b.Used, a.Used), slices.Compare(a.Subject, b.Subject))
	})
	most := min(len(uses), reportedOwners)
	near := slices.DeleteFunc(uses[most:], func(u *admin.LimitUse) bool { return 2*u.Used <= u.Limit })
	return uses[:most+len(near)]
}

var (
	errNoOwner  = status.Error(codes.InvalidArgument, "cleat: the owner of the leases is empty: name a user")
	errNoOwners = status.Errorf(codes.FailedPrecondition,
		"cleat: leases have owners from data format %d on: upgrade all members, or revoke leases by their IDs",
		state.AccessFormat)
)

// revokeOwned proposes one batch after the other, so other writes wait for at most one.
func (s *leaseServer) revokeOwned(ctx context.Context, c call, r *admin.RevokeLeasesRequest) (any, error) {
	if r.Owner == "" {
		return nil, errNoOwner
	}
	if err := s.syncData(ctx, c.start); err != nil {
		return nil, err
	}
	if _, err := c.requireAdmin(ctx); err != nil { // the rules may have changed
		return nil, err
	}
	if s.machine.Format() < state.AccessFormat {
		return nil, errNoOwners
	}
	ids := s.machine.Leases().Owned(r.Owner)
	if r.DryRun {
		return s.countKeys(ctx, ids)
	}
	total := new(admin.RevokeLeasesResponse)
	for len(ids) > 0 {
		n, cost, err := s.measureBatch(ids)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
		leases, keys, err := s.revokeBatch(ctx, c, r.Owner, ids[:n], cost)
		if status.Code(err) == codes.ResourceExhausted { // a repetition would stop here again
			return nil, status.Errorf(codes.ResourceExhausted, "cleat: lease %016x: %s", uint64(ids[n-1]), status.Convert(err).Message())
		}
		if err != nil {
			return nil, err
		}
		total.Leases, total.Keys, ids = total.Leases+leases, total.Keys+keys, ids[n:]
	}
	return total, nil
}

func (s *leaseServer) countKeys(ctx context.Context, ids []int64) (*admin.RevokeLeasesResponse, error) {
	count := &admin.RevokeLeasesResponse{Leases: int64(len(ids))}
	for _, id := range ids {
		err := lease.ScanKeys(state.LeaseReader(s.machine.Store()), id, func(int64, []byte) error {
			count.Keys++
			return nil
		})
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
	}
	return count, nil
}

// revokeBatchCost is reached by 512 leases without keys, or by about a hundred with one key each.
const revokeBatchCost = 512 * state.LeaseCost

// measureBatch returns how many of the leases make a batch, and the cost of deleting their keys. Only
// the last lease of a batch can be large.
func (s *leaseServer) measureBatch(ids []int64) (n int, cost int64, _ error) {
	for ; n < len(ids) && int64(n)*state.LeaseCost+cost < revokeBatchCost; n++ {
		keys, err := s.machine.RevokeCost(ids[n])
		if err != nil {
			return 0, 0, err
		}
		cost += keys
	}
	return n, cost, nil
}

// revokeBatch admits and logs a batch as leaseRevoke does one lease.
func (s *leaseServer) revokeBatch(
	ctx context.Context, c call, owner string, ids []int64, cost int64,
) (leases, keys int64, err error) {
	if s.recorder.enabled() {
		last := ids[len(ids)-1]
		reserved, refusal := s.reserveLoggedKeys(ctx, c, last)
		if refusal != nil {
			s.recorder.recordLease(c, accesslog.Access{Call: "LeaseRevoke", Write: true, Lease: last}, nil, refusal)
			return 0, 0, refusal
		}
		defer reserved.Adjust(nil)
		for _, id := range ids {
			record := s.recorder.recordRevocation(c, id)
			defer func() { record(err) }()
		}
	}
	id, err := c.requireAdmin(ctx)
	if err != nil {
		return 0, 0, err
	}
	if limit, _ := s.writer.deleteLimit(); limit != 0 {
		done, refusal := s.writer.reserveDelete(cost)
		if refusal != nil {
			return 0, 0, refusal
		}
		defer func() { done(mayHaveRun(err)) }()
	}
	reply, err := s.propose(ctx, c.restarted(), state.RevokeOwnedCommand(id, owner, ids))
	if err != nil {
		return 0, 0, err
	}
	return state.RevokedOf(reply)
}
