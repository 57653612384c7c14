// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"path"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/api/recipe"
)

// A namespace is the prefix of all keys that a tenant's programs can reach. It is
// put before the keys of their requests and taken from those of the responses, as
// etcd's client package namespace does. A method is served only if it is
// listed here: all others concern the whole cluster.
type namespace string

// translated are the methods with keys or leases in their messages, or with requests
// that a tenant may send in part.
var translated = methodSet("/etcdserverpb.KV/", "Range", "RangeStream", "Put", "DeleteRange", "Txn").
	with("/etcdserverpb.Watch/", "Watch").
	with("/etcdserverpb.Lease/", "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive").
	with("/cleat.admin.v1.History/", "Changes").
	with("/cleat.admin.v1.Browse/", "List", "Usage", "Search").
	with("/etcdserverpb.Maintenance/", "Alarm").
	with("/v3lockpb.Lock/", "Lock", "Unlock").
	with("/v3electionpb.Election/", "Campaign", "Proclaim", "Leader", "Observe", "Resign")

// unchanged are the methods without keys that serve a tenant, too.
var unchanged = methodSet("/cleat.admin.v1.History/", "Locate").
	with("/etcdserverpb.Maintenance/", "Status").
	with("/etcdserverpb.Cluster/", "MemberList").
	with("/etcdserverpb.Auth/", "Authenticate", "AuthStatus").
	with("/grpc.health.v1.Health/", "Check", "Watch", "List")

type methods map[string]bool

func methodSet(service string, names ...string) methods { return methods{}.with(service, names...) }

func (m methods) with(service string, names ...string) methods {
	for _, name := range names {
		m[service+name] = true
	}
	return m
}

// adminService is the prefix of the methods that the agent serves itself, and only to
// administrators.
const adminService = "/cleat.admin.v1.Admin/"

// admit refuses a method that concerns more than the namespace, or that is unknown.
func (n namespace) admit(method string) error {
	if n == "" || translated[method] || unchanged[method] || knownMethods[method] != nil && strings.HasPrefix(method, adminService) {
		return nil
	}
	return n.refuse(path.Base(method))
}

func (n namespace) refuse(what string) error {
	return status.Errorf(codes.PermissionDenied, "cleat: %s concerns the whole cluster, but you may use only the keys below %q: ask an administrator", what, string(n))
}

// response returns a response as the program gets it. It consumes m.
func (n namespace) response(method string, m *message) (*message, error) {
	return n.translate(method, m, protoreflect.MethodDescriptor.Output, n.removeFrom)
}

func (n namespace) translate(method string, m *message, kindOf func(protoreflect.MethodDescriptor) protoreflect.MessageDescriptor, change func(proto.Message) error) (*message, error) {
	if n == "" || !translated[method] {
		return m, nil
	}
	defer m.free()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(kindOf(knownMethods[method]).FullName())
	if err != nil {
		return nil, fmt.Errorf("proxy: %s: %w", method, err)
	}
	decoded := kind.New().Interface()
	// A field of a later version may name a key.
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(m.data.Materialize(), decoded); err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: error unmarshalling request: %v", err)
	}
	if err := change(decoded); err != nil {
		return nil, err
	}
	return marshal(decoded)
}

func (n namespace) addTo(m proto.Message) error {
	switch r := m.(type) {
	case *pb.RangeRequest:
		return n.addToRange(&r.Key, &r.RangeEnd)
	case *pb.PutRequest:
		return n.addToRange(&r.Key, nil)
	case *pb.DeleteRangeRequest:
		return n.addToRange(&r.Key, &r.RangeEnd)
	case *pb.TxnRequest:
		return n.addToTxn(r)
	case *pb.WatchRequest:
		if create := r.GetCreateRequest(); create != nil {
			n.addToWatch(create)
		}
	case *admin.ChangesRequest:
		return n.addToRange(&r.Key, &r.RangeEnd)
	case *admin.ListRequest:
		r.Prefix, r.Start, r.NamespaceLength = n.add(r.Prefix), n.add(r.Start), uint32(len(n))
	case *admin.UsageRequest:
		r.Prefix, r.NamespaceLength = n.add(r.Prefix), uint32(len(n))
	case *admin.SearchRequest:
		r.Prefix, r.NamespaceLength = n.add(r.Prefix), uint32(len(n))
	case *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest, *pb.LeaseKeepAliveRequest, *pb.LeaseTimeToLiveRequest:
	case *pb.AlarmRequest:
		if r.Action != pb.AlarmRequest_GET {
			return n.refuse("setting an alarm")
		}
	case *recipe.LockRequest:
		r.Name = n.add(r.Name)
	case *recipe.UnlockRequest:
		n.addToOwnKey(&r.Key)
	case *recipe.CampaignRequest:
		r.Name = n.add(r.Name)
	case *recipe.LeaderRequest:
		r.Name = n.add(r.Name)
	case *recipe.ProclaimRequest:
		n.addToLeader(r.Leader)
	case *recipe.ResignRequest:
		n.addToLeader(r.Leader)
	case nil:
		return n.refuse("an unknown operation")
	default:
		return n.refuse(string(m.ProtoReflect().Descriptor().Name()))
	}
	return nil
}

func (n namespace) add(key []byte) []byte { return append([]byte(n), key...) }

// addToRange refuses an empty key, as the member would.
func (n namespace) addToRange(key, end *[]byte) error {
	if len(*key) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	*key = n.add(*key)
	switch {
	case end == nil || len(*end) == 0:
	case len(*end) == 1 && (*end)[0] == 0: // all keys from the first on
		*end = n.end()
	default:
		*end = n.add(*end)
	}
	return nil
}

// end returns the first key after the namespace, or "\x00" if there is none.
func (n namespace) end() []byte {
	for end := []byte(n); len(end) > 0; end = end[:len(end)-1] {
		if end[len(end)-1]++; end[len(end)-1] != 0 {
			return end
		}
	}
	return []byte{0}
}

func (n namespace) addToWatch(r *pb.WatchCreateRequest) {
	if len(r.Key) == 0 {
		r.Key = []byte{0} // as at a member
	}
	_ = n.addToRange(&r.Key, &r.RangeEnd) // the key is not empty
}

func (n namespace) addToTxn(r *pb.TxnRequest) error {
	for _, c := range r.Compare {
		if err := n.addToRange(&c.Key, &c.RangeEnd); err != nil {
			return err
		}
	}
	for _, op := range slices.Concat(r.Success, r.Failure) {
		if op.GetRequest() == nil {
			continue // the member refuses it
		}
		if err := n.addTo(requestOf(op)); err != nil {
			return err
		}
	}
	return nil
}

// requestOf returns nil for an empty or unknown operation.
func requestOf(op *pb.RequestOp) proto.Message {
	switch request := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return request.RequestRange
	case *pb.RequestOp_RequestPut:
		return request.RequestPut
	case *pb.RequestOp_RequestDeleteRange:
		return request.RequestDeleteRange
	case *pb.RequestOp_RequestTxn:
		return request.RequestTxn
	}
	return nil
}

func (n namespace) addToLeader(k *recipe.LeaderKey) {
	if k != nil { // else the member refuses the request
		k.Name = n.add(k.Name)
		n.addToOwnKey(&k.Key)
	}
}

// addToOwnKey is for the key of a lock's or election's owner. The member refuses an
// empty one with a code of its own.
func (n namespace) addToOwnKey(key *[]byte) {
	if len(*key) > 0 {
		*key = n.add(*key)
	}
}

func (n namespace) removeFrom(m proto.Message) error {
	switch r := m.(type) {
	case *pb.RangeResponse:
		return n.removeFromKeys(r.Kvs...)
	case *pb.RangeStreamResponse:
		return n.removeFromKeys(r.GetRangeResponse().GetKvs()...)
	case *pb.PutResponse:
		return n.removeFromKeys(r.PrevKv)
	case *pb.DeleteRangeResponse:
		return n.removeFromKeys(r.PrevKvs...)
	case *pb.TxnResponse:
		return n.removeFromTxn(r)
	case *pb.WatchResponse:
		for _, e := range r.Events {
			if err := n.removeFromKeys(e.Kv, e.PrevKv); err != nil {
				return err
			}
		}
	case *admin.ChangesResponse:
		for _, c := range r.Changes {
			if err := n.remove(&c.Key); err != nil {
				return err
			}
		}
	case *admin.ListResponse, *admin.UsageResponse, *admin.SearchResponse:
		return n.removeFromScan(r)
	case *pb.LeaseTimeToLiveResponse:
		r.Keys = slices.DeleteFunc(r.Keys, func(key []byte) bool { return !n.has(key) })
		for i := range r.Keys {
			r.Keys[i] = r.Keys[i][len(n):]
		}
	case *recipe.LockResponse:
		return n.remove(&r.Key)
	case *recipe.CampaignResponse:
		if r.Leader != nil {
			if err := n.remove(&r.Leader.Name); err != nil {
				return err
			}
			return n.remove(&r.Leader.Key)
		}
	case *recipe.LeaderResponse:
		return n.removeFromKeys(r.Kv)
	}
	return nil // the others have no keys
}

func (n namespace) has(key []byte) bool { return strings.HasPrefix(string(key), string(n)) }

func (n namespace) remove(key *[]byte) error {
	if !n.has(*key) {
		return status.Error(codes.Internal, "cleat: the member responded with a key of another namespace")
	}
	*key = (*key)[len(n):]
	return nil
}

func (n namespace) removeFromKeys(all ...*mvccpb.KeyValue) error {
	for _, kv := range all {
		if kv == nil {
			continue
		}
		if err := n.remove(&kv.Key); err != nil {
			return err
		}
	}
	return nil
}

func (n namespace) removeFromTxn(r *pb.TxnResponse) error {
	for _, op := range r.Responses {
		var inner proto.Message
		switch response := op.GetResponse().(type) {
		case *pb.ResponseOp_ResponseRange:
			inner = response.ResponseRange
		case *pb.ResponseOp_ResponsePut:
			inner = response.ResponsePut
		case *pb.ResponseOp_ResponseDeleteRange:
			inner = response.ResponseDeleteRange
		case *pb.ResponseOp_ResponseTxn:
			inner = response.ResponseTxn
		}
		if err := n.removeFrom(inner); err != nil {
			return err
		}
	}
	return nil
}
