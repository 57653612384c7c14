// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/api/accesslog"
	"github.com/cleatd/cleat/api/recipe"
)

// SetAccessLog makes l record all requests for data from now on; nil ends that.
func (s *Server) SetAccessLog(l *accesslog.Log) { s.accessLog.Store(l) }

// recordAccess records a request with its result.
func (s *Server) recordAccess(ctx context.Context, from *caller, start time.Time, call string, request any, err error) {
	l := s.accessLog.Load()
	if l == nil || from == nil {
		return
	}
	a, isAccess := describeAccess(request)
	if !isAccess {
		return
	}
	a.Time, a.Call, a.Result = start, call, resultCode(err).String()
	a.Remote, a.UID = from.remote, from.uid
	if id, err := s.identifyLocally(ctx, from); err == nil {
		a.User = id.Name
	}
	if from.gateway {
		a.Remote, a.UID = forwardedPeer(ctx)
	}
	l.Record(&a)
}

func resultCode(err error) codes.Code {
	if err == nil {
		return codes.OK
	}
	if known := (rpctypes.EtcdError{}); errors.As(err, &known) { // a watch's, which travels as text
		return known.Code()
	}
	answer, _ := statusOf(err)
	return status.Code(answer)
}

// describeAccess returns what a request reads or writes. Requests that concern the
// cluster and not its data are no accesses.
func describeAccess(request any) (a accesslog.Access, isAccess bool) {
	one := func(key []byte) []accesslog.Range { return []accesslog.Range{{Key: key}} }
	write := accesslog.Access{Write: true}
	switch r := request.(type) {
	case *pb.RangeRequest:
		a.Keys = []accesslog.Range{{Key: r.Key, End: r.RangeEnd}}
	case *pb.WatchCreateRequest:
		a.Keys = []accesslog.Range{{Key: r.Key, End: r.RangeEnd}}
	case *admin.ChangesRequest:
		a.Keys = []accesslog.Range{{Key: r.Key, End: r.RangeEnd}}
	case *pb.SnapshotRequest:
		a.Keys = []accesslog.Range{{Key: []byte{0}, End: []byte{0}}}
	case *recipe.LeaderRequest:
		a.Keys = one(r.Name)
	case *pb.PutRequest:
		a, a.Keys = write, one(r.Key)
	case *pb.DeleteRangeRequest:
		a, a.Keys = write, []accesslog.Range{{Key: r.Key, End: r.RangeEnd}}
	case *pb.TxnRequest:
		addTxn(&a, r)
	case *pb.CompactionRequest:
		a = write
	case *pb.LeaseGrantRequest:
		a, a.Lease = write, r.ID
	case *pb.LeaseRevokeRequest:
		a, a.Lease = write, r.ID
	case *pb.LeaseTimeToLiveRequest:
		a.Lease = r.ID
	case *recipe.LockRequest:
		a, a.Keys, a.Lease = write, one(r.Name), r.Lease
	case *recipe.UnlockRequest:
		a, a.Keys = write, one(r.Key)
	case *recipe.CampaignRequest:
		a, a.Keys, a.Lease = write, one(r.Name), r.Lease
	case *recipe.ProclaimRequest:
		a, a.Keys = write, one(r.Leader.GetKey())
	case *recipe.ResignRequest:
		a, a.Keys = write, one(r.Leader.GetKey())
	default:
		return describeAuth(request)
	}
	return a, true
}

// describeAuth describes a change of users and roles, or a login.
func describeAuth(request any) (accesslog.Access, bool) {
	name := ""
	switch r := request.(type) {
	case *pb.AuthEnableRequest, *pb.AuthDisableRequest:
	case *pb.AuthenticateRequest:
		name = r.Name
	case *pb.AuthUserAddRequest:
		name = r.Name
	case *pb.AuthUserDeleteRequest:
		name = r.Name
	case *pb.AuthUserChangePasswordRequest:
		name = r.Name
	case *pb.AuthUserGrantRoleRequest:
		name = r.User
	case *pb.AuthUserRevokeRoleRequest:
		name = r.Name
	case *pb.AuthRoleAddRequest:
		name = r.Name
	case *pb.AuthRoleDeleteRequest:
		name = r.Role
	case *pb.AuthRoleGrantPermissionRequest:
		name = r.Name
	case *pb.AuthRoleRevokePermissionRequest:
		name = r.Role
	default:
		return accesslog.Access{}, false
	}
	return accesslog.Access{Write: true, Name: name}, true
}

// addTxn adds the keys of a transaction, whichever branch it takes.
func addTxn(a *accesslog.Access, r *pb.TxnRequest) {
	for _, c := range r.Compare {
		a.Keys = append(a.Keys, accesslog.Range{Key: c.Key, End: c.RangeEnd})
	}
	for _, ops := range [][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			switch {
			case op.GetRequestRange() != nil:
				a.Keys = append(a.Keys, accesslog.Range{Key: op.GetRequestRange().Key, End: op.GetRequestRange().RangeEnd})
			case op.GetRequestPut() != nil:
				a.Write, a.Keys = true, append(a.Keys, accesslog.Range{Key: op.GetRequestPut().Key})
			case op.GetRequestDeleteRange() != nil:
				a.Write, a.Keys = true, append(a.Keys, accesslog.Range{Key: op.GetRequestDeleteRange().Key, End: op.GetRequestDeleteRange().RangeEnd})
			case op.GetRequestTxn() != nil:
				addTxn(a, op.GetRequestTxn())
			}
		}
	}
}

// The gateway's requests come over connections of its own. It tells in the metadata who
// has sent them, after all that the client may have put there.
const (
	forwardedRemote = "cleat-forwarded-remote"
	forwardedUID    = "cleat-forwarded-uid"
)

func withForwardedPeer(ctx context.Context, from *caller) context.Context {
	return metadata.AppendToOutgoingContext(ctx, forwardedRemote, from.remote, forwardedUID, strconv.FormatInt(from.uid, 10))
}

func forwardedPeer(ctx context.Context) (remote string, uid int64) {
	last := func(key string) string {
		if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
			return values[len(values)-1]
		}
		return ""
	}
	uid, err := strconv.ParseInt(last(forwardedUID), 10, 64)
	if err != nil {
		uid = -1
	}
	return last(forwardedRemote), uid
}
