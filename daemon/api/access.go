// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/state"
)

// recorder writes the access log.
type recorder struct {
	machine   *state.Machine
	accessLog atomic.Pointer[accesslog.Log] // nil: requests are not recorded
}

func (rec *recorder) enabled() bool { return rec.accessLog.Load() != nil }

// recordAccess records a request, if it is an access.
func (rec *recorder) recordAccess(c call, name string, request any, err error) {
	if !rec.enabled() {
		return
	}
	if a, isAccess := describeAccess(request); isAccess {
		a.Call = name
		rec.record(c, &a, err)
	}
}

// record names the user that the call had when it was last authorized, even if the token
// has expired since. It names none if the token was never valid.
func (rec *recorder) record(c call, a *accesslog.Access, err error) {
	l := rec.accessLog.Load()
	if l == nil {
		return
	}
	code := resultCode(err)
	a.Result = code.String()
	// A write that fails otherwise may have run.
	a.Refused = err != nil && !a.Write || code == codes.PermissionDenied || code == codes.Unauthenticated || code == codes.InvalidArgument
	a.Time, a.User, a.Issuer, a.Remote, a.UID = c.start, c.id.Name, c.id.Issuer, c.Remote, c.UID
	l.Record(a)
}

// recordLease records a request with the keys of its lease, which only its handler
// knows.
func (rec *recorder) recordLease(c call, a accesslog.Access, keys [][]byte, err error) {
	for _, key := range keys {
		a.Keys = append(a.Keys, accesslog.Range{Key: key})
	}
	rec.record(c, &a, err)
}

// recordRevocation is called before a lease is revoked. The function that it returns
// records the request, with the keys that it has deleted or would have deleted.
func (rec *recorder) recordRevocation(c call, lease int64) func(error) {
	stop := rec.machine.ObserveRevocation(lease)
	return func(err error) {
		var keys [][]byte
		if err != nil { // before stop, because the revocation may be applied at any moment
			keys, _ = rec.machine.LeaseKeys(state.Identity{Root: true}, lease) // a missing lease has none
		}
		if deleted := stop(); deleted != nil {
			keys = deleted
		}
		rec.recordLease(c, accesslog.Access{Call: "LeaseRevoke", Write: true, Lease: lease}, keys, err)
	}
}

func resultCode(err error) codes.Code {
	if err == nil {
		return codes.OK
	}
	if known := (rpctypes.EtcdError{}); errors.As(err, &known) { // watch errors arrive as strings
		return known.Code()
	}
	translated, _ := statusOf(err)
	return status.Code(translated)
}

// describeAccess returns what a request reads, writes or administers. Queries about the
// cluster are no accesses. For revocations and TTLs of leases see recordLease.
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
	case *pb.SnapshotRequest, *admin.LeasesRequest, *admin.LocksRequest:
		a.Keys = []accesslog.Range{{Key: []byte{0}, End: []byte{0}}}
	case *recipe.LeaderRequest:
		a.Keys = contenders(r.Name)
	case *pb.PutRequest:
		addWrite(&a, accesslog.Range{Key: r.Key}, r.PrevKv)
	case *pb.DeleteRangeRequest:
		addWrite(&a, accesslog.Range{Key: r.Key, End: r.RangeEnd}, r.PrevKv)
	case *pb.TxnRequest:
		addTxn(&a, r)
	case *pb.LeaseGrantRequest:
		a, a.Lease = write, r.ID
	case *recipe.LockRequest:
		a, a.Keys, a.Lease = write, contenders(r.Name), r.Lease
	case *recipe.UnlockRequest:
		a, a.Keys = write, one(r.Key)
	case *recipe.CampaignRequest:
		a, a.Keys, a.Lease = write, contenders(r.Name), r.Lease
	case *recipe.ProclaimRequest:
		a, a.Keys = write, one(r.Leader.GetKey())
	case *recipe.ResignRequest:
		a, a.Keys = write, one(r.Leader.GetKey())
	case *pb.AuthenticateRequest:
		a, a.Name = write, r.Name
	default:
		a, a.Grant = write, describeGrant(request)
		a.Name, isAccess = describeAdministration(request)
		return a, isAccess
	}
	return a, true
}

// contenders returns the name of a lock or an election, and the range of its keys.
func contenders(name []byte) []accesslog.Range {
	return []accesslog.Range{{Key: name}, {Key: []byte(string(name) + "/"), End: []byte(string(name) + "0")}}
}

// addTxn adds the keys of a transaction, whichever branch it takes.
func addTxn(a *accesslog.Access, r *pb.TxnRequest) {
	for _, c := range r.Compare {
		addRead(a, accesslog.Range{Key: c.Key, End: c.RangeEnd})
	}
	for _, ops := range [][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			if get := op.GetRequestRange(); get != nil {
				addRead(a, accesslog.Range{Key: get.Key, End: get.RangeEnd})
			} else if put := op.GetRequestPut(); put != nil {
				addWrite(a, accesslog.Range{Key: put.Key}, put.PrevKv)
			} else if del := op.GetRequestDeleteRange(); del != nil {
				addWrite(a, accesslog.Range{Key: del.Key, End: del.RangeEnd}, del.PrevKv)
			} else if nested := op.GetRequestTxn(); nested != nil {
				addTxn(a, nested)
			}
		}
	}
}

func addRead(a *accesslog.Access, keys accesslog.Range) {
	a.Keys, a.Reads = append(a.Keys, keys), append(a.Reads, keys)
}

func addWrite(a *accesslog.Access, keys accesslog.Range, returnsPrevious bool) {
	a.Write, a.Keys = true, append(a.Keys, keys)
	if returnsPrevious {
		a.Reads = append(a.Reads, keys)
	}
}
