// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/auth"
)

// StatusFunc returns the status of a member and its cluster.
type StatusFunc func(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error)

// A status request is forwarded to all members, so its size and concurrency are limited.
const (
	maxStatusRequestBytes = 4 << 10
	maxStatusRequests     = 8 // the others wait
)

// registerPartialStatus adds Status, and no other method of the admin API. It admits the
// callers that etcd's Status admits, and needs no quorum either.
func registerPartialStatus(g grpc.ServiceRegistrar, d *dispatcher, partialStatus StatusFunc) {
	if partialStatus == nil {
		return
	}
	forward := inSlot(make(chan struct{}, maxStatusRequests), func(ctx context.Context, c call, r *admin.StatusRequest) (any, error) {
		response, err := partialStatus(ctx, r)
		hideLimits(response, c.rules, auth.Caller(c.id))
		return response, err
	})
	handle := func(ctx context.Context, c call, r *admin.StatusRequest) (any, error) {
		if err := c.requireUserLocally(ctx); err != nil {
			return nil, err
		}
		if size := proto.Size(r); size > maxStatusRequestBytes {
			return nil, status.Errorf(codes.InvalidArgument, "cleat: the status request has %d bytes, the limit is %d: ask for fewer metrics", size, maxStatusRequestBytes)
		}
		return forward(ctx, c, r)
	}
	g.RegisterService(d.describe(admin.Admin_ServiceDesc.ServiceName, func(d *description) { unary(d, "Status", handle) }), nil)
}
