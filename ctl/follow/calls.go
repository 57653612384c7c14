// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	defaultTimeout = 5 * time.Second
	slowFactor     = 60
	pollInterval   = 100 * time.Millisecond

	// anyMember is the endpoint for maintenance calls, which a limitedConn sends to any
	// member that responds.
	anyMember = ""
)

func (f *Follower) timeout() time.Duration     { return cmp.Or(f.Timeout, defaultTimeout) }
func (f *Follower) slowTimeout() time.Duration { return slowFactor * f.timeout() }

// limitCalls sets up the clients that all unary calls use.
func (f *Follower) limitCalls() {
	here := f.hereConn()
	f.here, f.calls = here.client(f.Here), admin.NewFollowClient(here)
	if f.Source != nil {
		f.source = f.sourceConn().client(f.Source)
	}
}

func (f *Follower) hereConn() limitedConn {
	return limitedConn{ClientConnInterface: f.Here.ActiveConnection(), timeout: f.timeout()}
}

func (f *Follower) sourceConn() limitedConn {
	return limitedConn{f.Source.ActiveConnection(), f.timeout(), len(f.Source.Endpoints()), f.checkSource}
}

// limitedConn puts a deadline on every unary call. gRPC sends each call to the next
// connected member, so a retry gets past one that hangs, lags or has no leader.
type limitedConn struct {
	grpc.ClientConnInterface
	timeout time.Duration
	members int                      // to try; zero if calls are not idempotent
	check   func(response any) error // may be nil
}

// client returns a client with the call options of like, for unary calls only.
func (c limitedConn) client(like *clientv3.Client) *clientv3.Client {
	return &clientv3.Client{
		KV:          clientv3.NewKVFromKVClient(pb.NewKVClient(c), like),
		Lease:       clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(c), like, c.timeout),
		Auth:        clientv3.NewAuthFromAuthClient(pb.NewAuthClient(c), like),
		Cluster:     clientv3.NewClusterFromClusterClient(pb.NewClusterClient(c), like),
		Maintenance: clientv3.NewMaintenanceFromMaintenanceClient(pb.NewMaintenanceClient(c), like),
	}
}

func (c limitedConn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	limit := c.timeout
	if isSlow(request) {
		limit *= slowFactor
	}
	if c.members > 0 {
		ctx = clientv3.WithRequireLeader(ctx)
		options = append(options[:len(options):len(options)], grpc.WaitForReady(false))
	}
	began := time.Now()
	for attempt := 1; ; attempt++ {
		limited, cancel := context.WithTimeout(ctx, limit)
		err := c.ClientConnInterface.Invoke(limited, method, request, response, options...)
		cancel()
		if err == nil && c.check != nil {
			return c.check(response)
		}
		if c.members == 0 || !isMemberFailure(err) || ctx.Err() != nil || attempt >= c.members && time.Since(began) >= c.timeout {
			return err
		}
		if attempt%c.members == 0 {
			_ = backoff.Sleep(ctx, pollInterval)
		}
	}
}

// isSlow reports whether the work for a request grows with the data.
func isSlow(request any) bool {
	switch r := request.(type) {
	case *pb.HashKVRequest, *pb.LeaseLeasesRequest, *admin.ReplayRequest, *admin.TakeOverRequest:
		return true
	case *pb.RangeRequest:
		return len(r.RangeEnd) > 0
	}
	return false
}

// isMemberFailure reports whether another member, or the same one later, may succeed.
func isMemberFailure(err error) bool {
	return rpcerror.Unserved(err) || errors.Is(rpctypes.Error(err), rpctypes.ErrFutureRev)
}
