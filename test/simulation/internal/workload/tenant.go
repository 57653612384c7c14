// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A tenant's client makes its requests with the cluster's keys, and its connection undoes
// what the agent does to them. So all checks apply as they are.

// TenantPrefix is the namespace of tenants. It lies in the ranges of other clients.
const TenantPrefix = "b/t/"

var tenantEnd = []byte("b/t0")

func (c *client) asTenant() *client {
	f := c.fork()
	f.prefix = TenantPrefix
	return f.fork()
}

// inside returns the cluster's key for one of the client.
func (c *client) inside(key []byte) []byte { return append([]byte(c.prefix), key...) }

// confine returns the cluster's keys for those of the client.
func (c *client) confine(s span) span {
	switch {
	case c.prefix == "":
		return s
	case len(s.end) == 0:
		return span{key: c.inside(s.key)}
	case s.open():
		return span{c.inside(s.key), tenantEnd}
	}
	return span{c.inside(s.key), c.inside(s.end)}
}

var tenantKinds = []string{"put", "delete", "get", "range", "stream", "poll", "txn", "read-txn", "swap", "history", "lock", "elect"}

// runTenant uses keys with a lease whose ID the agent chooses.
func (c *client) runTenant() {
	kinds := slices.DeleteFunc(allKinds(), func(k kind) bool { return !slices.Contains(tenantKinds, k.name) })
	kinds = append(kinds, kind{"foreign", 20, (*client).trespass}, kind{"chosen", 5, (*client).useChosenLease}, kind{"own", 5, (*client).useOwnLease})
	if c.chance(50) {
		c.own = c.grant(0, 1+c.Int64N(5)).GetID()
	}
	for n := 1 + c.IntN(12); n > 0 && !c.failed; n-- {
		pickKind(c.Rand, kinds).run(c)
	}
}

func (c *client) useOwnLease() {
	if c.own != 0 {
		c.renew(c.own)
		c.inspectAsTenant(c.own, false)
	}
}

// inspectAsTenant expects only the tenant's keys of a lease.
func (c *client) inspectAsTenant(id int64, mayLookExpired bool) {
	w, got := c.w, new(pb.LeaseTimeToLiveResponse)
	k := c.newCall(pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
	if c.invoke(k, got) != nil {
		return
	}
	w.verify(ruleTenant, k, func() string {
		if got.TTL == -1 && got.GrantedTTL == 0 {
			return unless(mayLookExpired || w.goneSince(id, k.acked), "finds no lease, but it exists")
		}
		return unless(got.ID == id && w.since(k.from, func(at int) bool {
			own := slices.DeleteFunc(w.attached(id, w.points[at].revision), func(key []byte) bool { return !bytes.HasPrefix(key, []byte(TenantPrefix)) })
			return slices.EqualFunc(got.Keys, own, bytes.Equal)
		}), "gets {%s}", text(got))
	})
}

// useChosenLease has a lease that may look expired, since its ID does not name the tenant.
func (c *client) useChosenLease() {
	c = c.asRoot()
	w, l := c.w, c.grant(1+sharedLeases+c.Int64N(1<<62), 2+c.Int64N(4))
	c.mayFail = true
	if l == nil {
		return
	}
	put, done := &pb.PutRequest{Key: c.key(), Value: c.bytes(16), Lease: l.ID}, new(pb.PutResponse)
	if k := c.newCall(pb.KV_Put_FullMethodName, put); c.invoke(k, done) == nil {
		w.verify(ruleTenant, k, func() string {
			return unless(w.get(put.Key, done.Header.Revision).GetLease() == l.ID, "attaches no key")
		})
	}
	c.inspectAsTenant(l.ID, true)
	revocation := &pb.LeaseRevokeRequest{ID: l.ID}
	k := c.newCall(pb.Lease_LeaseRevoke_FullMethodName, revocation)
	w.locked(func() { // other clients may revoke it too
		same := w.equalToLocked(revocation)
		same.last, same.calls = k, same.calls+1
	})
	if c.invoke(k, new(pb.LeaseRevokeResponse)) == nil {
		w.verify(ruleTenant, k, func() string { return unless(w.grantAt(l.ID, w.newest()) == nil, "leaves the lease") })
	}
}

// trespass uses a lease of other clients, or a method that concerns the whole cluster.
func (c *client) trespass() {
	type attempt struct {
		method            string
		request, response proto.Message
	}
	c = c.asRoot()
	c.mayFail = true
	id, ttl := 1+c.Int64N(sharedLeases), new(pb.LeaseTimeToLiveResponse)
	c.w.locked(func() {
		for n := 0; n < sharedLeases && c.w.grantAt(id, c.w.newest()) == nil; n++ {
			id = id%sharedLeases + 1
		}
	})
	a := pick(c.Rand,
		attempt{pb.KV_Put_FullMethodName, &pb.PutRequest{Key: c.key(), Lease: id}, new(pb.PutResponse)},
		attempt{pb.KV_Txn_FullMethodName, txnOf(txnOp(txnOf(putOp(&pb.PutRequest{Key: c.key(), Lease: id})))), new(pb.TxnResponse)},
		attempt{pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: id}, new(pb.LeaseRevokeResponse)},
		attempt{pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}, ttl},
		attempt{pb.Lease_LeaseLeases_FullMethodName, new(pb.LeaseLeasesRequest), new(pb.LeaseLeasesResponse)},
		attempt{pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: c.now().revision}, new(pb.CompactionResponse)},
		attempt{pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_CORRUPT}, new(pb.AlarmResponse)},
	)
	k := c.newCall(a.method, a.request)
	err := c.invoke(k, a.response)
	c.w.locked(func() {
		switch {
		case err == nil && (ttl.TTL != -1 || ttl.ID != id || len(ttl.Keys) > 0):
			c.w.failf(ruleTenant, "%v gets {%s}", k, text(a.response))
		case c.w.grantAt(id, k.from) != nil && (is(err, rpctypes.ErrGRPCLeaseNotFound) || a.method == pb.Lease_LeaseRevoke_FullMethodName && status.Code(err) == codes.PermissionDenied):
			c.w.config.Reach(reachForeignLease)
		}
	})
}

// tenantConn removes TenantPrefix from requests, and adds it to responses.
type tenantConn struct{ conn *grpc.ClientConn }

func (t tenantConn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	defer editKeys(response.(proto.Message).ProtoReflect(), addPrefix)
	return t.conn.Invoke(ctx, method, withoutPrefix(request), response, options...)
}

func (t tenantConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := t.conn.NewStream(ctx, desc, method, options...)
	return tenantStream{stream}, err
}

type tenantStream struct{ grpc.ClientStream }

func (s tenantStream) SendMsg(m any) error { return s.ClientStream.SendMsg(withoutPrefix(m)) }

func (s tenantStream) RecvMsg(m any) error {
	defer editKeys(m.(proto.Message).ProtoReflect(), addPrefix)
	return s.ClientStream.RecvMsg(m)
}

func addPrefix(key []byte) []byte { return append([]byte(TenantPrefix), key...) }

func withoutPrefix(request any) proto.Message {
	m := proto.Clone(request.(proto.Message))
	editKeys(m.ProtoReflect(), func(key []byte) []byte {
		rest, found := bytes.CutPrefix(key, []byte(TenantPrefix))
		switch {
		case bytes.Equal(key, tenantEnd):
			return allKeys.end
		case !found:
			panic(fmt.Sprintf("a tenant has the key %q", key))
		}
		return rest
	})
	return m
}

// editKeys changes all fields of bytes but values.
func editKeys(m protoreflect.Message, edit func([]byte) []byte) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		isKey := f.Kind() == protoreflect.BytesKind && f.Name() != "value"
		switch {
		case f.IsList():
			for list, i := v.List(), 0; i < list.Len(); i++ {
				if isKey {
					list.Set(i, protoreflect.ValueOfBytes(edit(list.Get(i).Bytes())))
				} else if f.Message() != nil {
					editKeys(list.Get(i).Message(), edit)
				}
			}
		case isKey:
			m.Set(f, protoreflect.ValueOfBytes(edit(v.Bytes())))
		case f.Message() != nil:
			editKeys(v.Message(), edit)
		}
		return true
	})
}
