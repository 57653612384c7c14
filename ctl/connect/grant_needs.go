// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/keyrange"
)

// noEnd is the end of a range without an upper bound.
const noEnd = "\x00"

// need is a permission for a key or range, as etcd's requests name them.
type need struct {
	key, end    string
	read, write bool
}

func (n need) keys() keyrange.Interval { return keyrange.Of([]byte(n.key), []byte(n.end)) }

func (n need) contains(inner need) bool { return keyrange.Set{n.keys()}.Covers(inner.keys()) }

// below returns the need as the member sees it behind an agent's namespace.
func (n need) below(namespace string) need {
	if namespace == "" {
		return n
	}
	if n.isAll() {
		n.key = ""
	}
	n.key = namespace + n.key
	if n.end == noEnd {
		n.end = clientv3.GetPrefixRangeEnd(namespace)
	} else if n.end != "" {
		n.end = namespace + n.end
	}
	return n
}

// needsOf returns the permissions that a request needs, and the lease for whose keys it needs
// them too.
func needsOf(request any) (needs []need, lease int64) {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return reading(r.GetKey(), r.GetRangeEnd()), 0
	case *pb.PutRequest:
		return []need{{key: string(r.GetKey()), read: r.GetPrevKv(), write: true}}, r.GetLease()
	case *pb.DeleteRangeRequest:
		return []need{{key: string(r.GetKey()), end: string(r.GetRangeEnd()), read: r.GetPrevKv(), write: true}}, 0
	case *pb.TxnRequest:
		return needsOfTxn(r)
	case *pb.WatchRequest:
		return reading(r.GetCreateRequest().GetKey(), r.GetCreateRequest().GetRangeEnd()), 0
	case *admin.ChangesRequest:
		return reading(r.GetKey(), r.GetRangeEnd()), 0
	case *admin.ListRequest:
		return readingPrefix(r.GetPrefix()), 0
	case *admin.UsageRequest:
		return readingPrefix(r.GetPrefix()), 0
	case *admin.SearchRequest:
		return readingPrefix(r.GetPrefix()), 0
	case *pb.LeaseRevokeRequest:
		return nil, r.GetID()
	case *pb.LeaseKeepAliveRequest:
		return nil, r.GetID()
	case *pb.LeaseTimeToLiveRequest:
		return nil, r.GetID()
	}
	return nil, 0
}

func reading(key, end []byte) []need { return []need{{key: string(key), end: string(end), read: true}} }

func readingPrefix(prefix []byte) []need {
	return reading(prefix, []byte(clientv3.GetPrefixRangeEnd(string(prefix))))
}

func needsOfTxn(r *pb.TxnRequest) (needs []need, lease int64) {
	for _, compare := range r.GetCompare() {
		needs = append(needs, reading(compare.GetKey(), compare.GetRangeEnd())...)
	}
	for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
		var request any
		switch op := op.GetRequest().(type) {
		case *pb.RequestOp_RequestRange:
			request = op.RequestRange
		case *pb.RequestOp_RequestPut:
			request = op.RequestPut
		case *pb.RequestOp_RequestDeleteRange:
			request = op.RequestDeleteRange
		case *pb.RequestOp_RequestTxn:
			request = op.RequestTxn
		}
		more, its := needsOf(request)
		needs, lease = append(needs, more...), cmp.Or(lease, its)
	}
	return needs, lease
}

// needsRoot reports whether a request is known to be for administrators only.
func needsRoot(request any) bool {
	switch r := request.(type) {
	case *pb.AlarmRequest:
		return r.GetAction() != pb.AlarmRequest_GET
	case *pb.CompactionRequest, *pb.DefragmentRequest, *pb.HashRequest, *pb.HashKVRequest, *pb.SnapshotRequest,
		*pb.MoveLeaderRequest, *pb.DowngradeRequest,
		*pb.MemberAddRequest, *pb.MemberRemoveRequest, *pb.MemberUpdateRequest, *pb.MemberPromoteRequest,
		*pb.AuthEnableRequest, *pb.AuthDisableRequest,
		*pb.AuthUserAddRequest, *pb.AuthUserGetRequest, *pb.AuthUserListRequest, *pb.AuthUserDeleteRequest,
		*pb.AuthUserChangePasswordRequest, *pb.AuthUserGrantRoleRequest, *pb.AuthUserRevokeRoleRequest,
		*pb.AuthRoleAddRequest, *pb.AuthRoleGetRequest, *pb.AuthRoleListRequest, *pb.AuthRoleDeleteRequest,
		*pb.AuthRoleGrantPermissionRequest, *pb.AuthRoleRevokePermissionRequest,
		*admin.ReadAccessRequest, *admin.ApplyAccessRequest,
		*admin.ReportRequest, *admin.LeasesRequest, *admin.LocksRequest, *admin.RevokeLeasesRequest:
		return true
	}
	return false
}
