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
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/reason"
)

// A namespace is the prefix of all keys that a tenant can reach. The proxy prepends it to
// the keys of requests and removes it from those of responses, like etcd's client package
// namespace. A tenant may call only the methods that are listed below, because all others
// concern the whole cluster.
type namespace string

// translated are the methods with keys or leases in their messages. Alarm is among them
// because a tenant may list alarms, but not set them.
var translated = methodSet("/etcdserverpb.KV/", "Range", "RangeStream", "Put", "DeleteRange", "Txn").
	with("/etcdserverpb.Watch/", "Watch").
	with("/etcdserverpb.Lease/", "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive").
	with("/cleat.admin.v1.History/", "Changes").
	with("/cleat.admin.v1.Browse/", "List", "Usage", "Search", "Quotas").
	with("/etcdserverpb.Maintenance/", "Alarm").
	with("/v3lockpb.Lock/", "Lock", "Unlock").
	with("/v3electionpb.Election/", "Campaign", "Proclaim", "Leader", "Observe", "Resign")

// unchanged are the methods without keys that serve a tenant, too.
var unchanged = methodSet("/cleat.admin.v1.History/", "Locate").
	with("/cleat.admin.v1.Source/", "Lineage").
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
	if n == "" || translated[method] || unchanged[method] ||
		knownMethods()[method] != nil && strings.HasPrefix(method, adminService) {
		return nil
	}
	return n.refuse(path.Base(method))
}

func (n namespace) refuse(what string) error {
	return reason.Error(codes.PermissionDenied, reason.OutsideNamespace, fmt.Sprintf(
		"cleat: %s concerns the whole cluster, but you may use only the keys below %q: ask an administrator",
		what, string(n)))
}

// response returns a response as the program gets it. It consumes m.
func (n namespace) response(method string, m *message) (*message, error) {
	return n.translate(method, m, protoreflect.MethodDescriptor.Output, n.removeFrom)
}

func (n namespace) translate(
	method string,
	m *message,
	kindOf func(protoreflect.MethodDescriptor) protoreflect.MessageDescriptor,
	change func(proto.Message) error,
) (*message, error) {
	if n == "" || !translated[method] {
		return m, nil
	}
	defer m.free()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(kindOf(knownMethods()[method]).FullName())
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
	encoded, err := proto.Marshal(decoded)
	return messageOf(encoded), err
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
	case *admin.QuotasRequest:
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
func (n namespace) end() []byte { return []byte(clientv3.GetPrefixRangeEnd(string(n))) }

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

// addToOwnKey translates the key of a lock's or an election's owner. It leaves an empty key
// empty, so that the member refuses it with its usual code.
func (n namespace) addToOwnKey(key *[]byte) {
	if len(*key) > 0 {
		*key = n.add(*key)
	}
}

// removeFrom removes the namespace from the keys of a response.
func (n namespace) removeFrom(response proto.Message) error {
	if r, ok := response.(*pb.LeaseTimeToLiveResponse); ok { // others may have attached keys to the lease
		r.Keys = slices.DeleteFunc(r.Keys, func(key []byte) bool { return !n.has(key) })
	}
	for _, key := range appendKeys(nil, response) {
		if !n.has(*key) {
			return status.Error(codes.Internal, "cleat: the member responded with a key of another namespace")
		}
		*key = (*key)[len(n):]
	}
	return nil
}

func (n namespace) has(key []byte) bool { return strings.HasPrefix(string(key), string(n)) }

// appendKeys appends the fields of a response that hold keys.
func appendKeys(keys []*[]byte, response proto.Message) []*[]byte {
	switch r := response.(type) {
	case *pb.RangeResponse:
		return appendRecordKeys(keys, r.GetKvs()...)
	case *pb.RangeStreamResponse:
		return appendKeys(keys, r.RangeResponse)
	case *pb.PutResponse:
		return appendRecordKeys(keys, r.GetPrevKv())
	case *pb.DeleteRangeResponse:
		return appendRecordKeys(keys, r.GetPrevKvs()...)
	case *pb.TxnResponse:
		for _, op := range r.GetResponses() { // each has one of the four, and the others are nil
			responses := []proto.Message{
				op.GetResponseRange(), op.GetResponsePut(), op.GetResponseDeleteRange(), op.GetResponseTxn(),
			}
			for _, inner := range responses {
				keys = appendKeys(keys, inner)
			}
		}
	case *pb.WatchResponse:
		for _, e := range r.Events {
			keys = appendRecordKeys(keys, e.Kv, e.PrevKv)
		}
	case *pb.LeaseTimeToLiveResponse:
		for i := range r.Keys {
			keys = append(keys, &r.Keys[i])
		}
	case *admin.ChangesResponse:
		for _, c := range r.Changes {
			keys = append(keys, &c.Key)
		}
	case *admin.ListResponse:
		for _, c := range r.Children {
			keys = append(keys, &c.Key)
		}
		if len(r.Next) > 0 {
			keys = append(keys, &r.Next)
		}
	case *admin.UsageResponse:
		for _, e := range r.Entries {
			keys = append(keys, &e.Key)
		}
		if r.Total != nil {
			keys = append(keys, &r.Total.Key)
		}
	case *admin.QuotasResponse:
		for _, quota := range r.Quotas {
			keys = append(keys, &quota.Subject)
		}
	case *admin.SearchResponse:
		for _, match := range r.Matches {
			keys = append(keys, &match.Key)
		}
	case *recipe.LockResponse:
		return append(keys, &r.Key)
	case *recipe.CampaignResponse:
		if r.Leader != nil {
			return append(keys, &r.Leader.Name, &r.Leader.Key)
		}
	case *recipe.LeaderResponse:
		return appendRecordKeys(keys, r.Kv)
	}
	return keys
}

func appendRecordKeys(keys []*[]byte, all ...*mvccpb.KeyValue) []*[]byte {
	keys = slices.Grow(keys, len(all))
	for _, kv := range all {
		if kv != nil {
			keys = append(keys, &kv.Key)
		}
	}
	return keys
}
