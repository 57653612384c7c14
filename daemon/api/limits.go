// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/limits"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

// teamLimits applies the rates and quotas of the rules to clients' writes.
type teamLimits struct {
	rates  limits.Rates
	quotas *limits.Quotas
}

func newTeamLimits(c Config) *teamLimits {
	t := &teamLimits{quotas: limits.NewQuotas(c.Machine, c.Logger)}
	var current auth.Limits
	c.Machine.ObserveRules(func(r *auth.Rules) {
		if !r.Limits.Equal(current) {
			current = r.Limits
			t.rates.Set(current.Rates)
			t.quotas.Set(current.Quotas)
		}
	})
	return t
}

// Limits returns the use of each limit at this member. It neither waits nor reads the store.
func (s *Server) Limits() []*admin.LimitUse {
	return slices.Concat(s.teams.quotas.Use(), s.teams.rates.Use(), s.leaseLimits())
}

// pace waits until the rates of the caller's roles allow a write, and returns the call without
// the time that this took. It comes first, so that a waiting write holds nothing but its memory,
// and so that a client which repeats a refused write is slowed down too.
func (t *teamLimits) pace(ctx context.Context, c call, request proto.Message) (call, error) {
	if !t.rates.Any() {
		return c, nil
	}
	id, err := c.identity(ctx)
	size := proto.Size(request)
	if err != nil || id.Root || size > c.authorizer.limits.Load().MaxRequestBytes { // which is refused
		return c, err
	}
	user, _ := c.rules.User(id.Name)
	waited, err := t.rates.Wait(ctx, &c.Caller, user.Roles, size)
	c.paced, c.start = c.paced+waited, c.start.Add(waited)
	return c, err
}

// quotasOf returns the quotas that the puts of a request count against, in either branch, and
// fails if one is reached. A put that the caller may not write is left for the state to refuse,
// so nobody learns about the quota of another team.
func (t *teamLimits) quotasOf(ctx context.Context, c call, id state.Identity, request proto.Message) (limits.Touched, error) {
	if !t.quotas.Any() {
		return nil, nil
	}
	var touched limits.Touched
	for _, put := range appendPuts(nil, request) {
		if c.rules.CheckWrite(auth.Caller(id), put.Key, nil) == nil {
			touched = t.quotas.Touch(touched, put.Key)
		}
	}
	touched.AwaitCounts(ctx)
	return touched, touched.Check()
}

func appendPuts(puts []*pb.PutRequest, request proto.Message) []*pb.PutRequest {
	switch r := request.(type) {
	case *pb.PutRequest:
		puts = append(puts, r)
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.Success, r.Failure) {
			if put := op.GetRequestPut(); put != nil {
				puts = append(puts, put)
			} else if nested := op.GetRequestTxn(); nested != nil {
				puts = appendPuts(puts, nested)
			}
		}
	}
	return puts
}
