// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/reason"
)

// interval is a request's range of keys.
type interval interface {
	GetKey() []byte
	GetRangeEnd() []byte
}

// checkWithin checks all keys and ranges in a message.
func checkWithin(t *testing.T, n namespace, m protoreflect.Message) {
	t.Helper()
	first, end := []byte(n), n.end()
	switch r := m.Interface().(type) {
	case interval:
		limit := r.GetRangeEnd()
		isOpen := bytes.Equal(limit, []byte{0})
		switch {
		case !n.has(r.GetKey()),
			isOpen && !bytes.Equal(end, []byte{0}),
			len(limit) > 0 && !isOpen && !bytes.Equal(end, []byte{0}) && bytes.Compare(limit, end) > 0,
			bytes.Compare(r.GetKey(), first) < 0:
			t.Errorf("%q: the range from %q to %q leaves it", n, r.GetKey(), limit)
		}
	case *pb.PutRequest:
		if !n.has(r.Key) {
			t.Errorf("%q: the key %q is not in it", n, r.Key)
		}
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil:
		case f.IsList():
			for i := range v.List().Len() {
				checkWithin(t, n, v.List().Get(i).Message())
			}
		default:
			checkWithin(t, n, v.Message())
		}
		return true
	})
}

func FuzzNamespace_RequestsStayWithin(f *testing.F) {
	all, one := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, &pb.PutRequest{Key: []byte("k")}
	inner := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: one}}, {}}}
	for _, r := range []*pb.TxnRequest{inner, {
		Compare: []*pb.Compare{{Key: []byte("a"), RangeEnd: []byte{0}}},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: all}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}, {Request: &pb.RequestOp_RequestDeleteRange{
			RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("\xff\xff")}}}},
	}} {
		b, err := proto.Marshal(r)
		if err != nil {
			f.Fatal(err)
		}
		for _, prefix := range []string{"tenant/", "a\xff", "\xff\xff", "\x00"} {
			f.Add(prefix, b)
		}
	}
	f.Fuzz(func(t *testing.T, prefix string, b []byte) {
		r, create := new(pb.TxnRequest), new(pb.WatchCreateRequest)
		if prefix == "" {
			return
		}
		n := namespace(prefix)
		if proto.Unmarshal(b, r) == nil && n.addTo(r) == nil {
			checkWithin(t, n, r.ProtoReflect())
		}
		if proto.Unmarshal(b, create) == nil {
			n.addToWatch(create)
			checkWithin(t, n, create.ProtoReflect())
		}
	})
}

// registeredMethods returns the methods of all services that are linked into this test.
func registeredMethods() map[string]protoreflect.MethodDescriptor {
	all := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFiles(func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				all["/"+string(service.FullName())+"/"+string(m.Name())] = m
			}
		}
		return true
	})
	return all
}

// A tenant reaches nothing outside the namespace, whatever the method.
func TestNamespace_RefusesWhatConcernsTheCluster(t *testing.T) {
	conn := startProxy(t, nil, Options{Namespace: "tenant/"}) // nothing may reach a member
	methods := registeredMethods()
	for _, unknown := range []string{"/cleat.admin.v1.History/Later", "/cleat.admin.v1.Admin/Later", "/cleat.later.v1.Keys/Get", "/etcdserverpb.KV/Later"} {
		methods[unknown] = nil
	}
	refused := 0
	for method, known := range methods {
		if translated[method] || unchanged[method] || known != nil && strings.HasPrefix(method, adminService) {
			continue
		}
		refused++
		err := conn.Invoke(t.Context(), method, new(pb.CompactionRequest), new(pb.CompactionResponse))
		namesNamespace := strings.Contains(fmt.Sprint(err), `"tenant/"`)
		if status.Code(err) != codes.PermissionDenied || reason.Attached(err) != reason.OutsideNamespace || !namesNamespace {
			t.Errorf("%s: got %v", method, err)
		}
	}
	if refused < 40 {
		t.Errorf("only %d methods are refused", refused)
	}
	_, err := pb.NewMaintenanceClient(conn).Alarm(t.Context(), &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("an alarm was set: %v", err)
	}
}

// isKey takes all bytes for keys unless they are known to be values, so that a new field
// fails the test until it is translated.
func isKey(f protoreflect.FieldDescriptor) bool {
	return f.Kind() == protoreflect.BytesKind && f.Name() != "value" && f.Name() != "excerpt"
}

// isLease is true for a field with which a request may use a lease.
func isLease(f protoreflect.FieldDescriptor) bool {
	in := string(f.ContainingMessage().Name())
	return f.Name() == "lease" && in != "Compare" || f.Name() == "ID" && strings.HasPrefix(in, "Lease")
}

// filled returns a message with all keys and leases set. Of each oneof it sets the field
// with the number choice, or the last one.
func filled(m protoreflect.Message, key string, choice, depth int) protoreflect.Message {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		if one := f.ContainingOneof(); one != nil && f != one.Fields().Get(min(choice, one.Fields().Len()-1)) {
			continue
		}
		next := choice
		if f.ContainingOneof() != nil {
			next = 1 // a put within a nested transaction
		}
		switch {
		case isKey(f) && f.IsList():
			m.Mutable(f).List().Append(protoreflect.ValueOfBytes([]byte(key)))
		case isKey(f):
			m.Set(f, protoreflect.ValueOfBytes([]byte(key)))
		case isLease(f) && f.Kind() == protoreflect.Int64Kind:
			m.Set(f, protoreflect.ValueOfInt64(7))
		case f.Message() == nil || f.IsMap() || depth == 0:
		case f.IsList():
			filled(m.Mutable(f).List().AppendMutable().Message(), key, next, depth-1)
		default:
			filled(m.Mutable(f).Message(), key, next, depth-1)
		}
	}
	return m
}

// eachScalar visits all values that are set in a message.
func eachScalar(m protoreflect.Message, visit func(protoreflect.FieldDescriptor, protoreflect.Value)) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		values := []protoreflect.Value{v}
		if f.IsList() {
			values = nil
			for i := range v.List().Len() {
				values = append(values, v.List().Get(i))
			}
		}
		for _, v := range values {
			if f.Message() == nil {
				visit(f, v)
			} else if !f.IsMap() {
				eachScalar(v.Message(), visit)
			}
		}
		return true
	})
}

func TestNamespace_TranslatesEveryKeyAndLeaseOfEveryMethod(t *testing.T) {
	const n = namespace("tenant/")
	p := New(startMember(t).conn, Options{Namespace: string(n)})
	defer p.Close(t.Context())
	sample := func(d protoreflect.MessageDescriptor, key string, choice int) proto.Message {
		kind, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
		if err != nil {
			t.Fatal(err)
		}
		return filled(kind.New(), key, choice, 6).Interface()
	}
	for method, m := range registeredMethods() {
		if n.admit(method) != nil || strings.HasPrefix(method, adminService) {
			continue
		}
		for choice := range 4 {
			request, response := sample(m.Input(), "k", choice), sample(m.Output(), "tenant/k", choice)
			translator := p.newTranslator(method, startCall(t, p.budget, p.connect(), method))
			up, err1 := translator.request(t.Context(), encoded(t, request))
			down, err2 := translator.response(encoded(t, response))
			if err := errors.Join(err1, err2); err != nil {
				t.Fatalf("%s: %v", method, err)
			}
			if err := errors.Join(proto.Unmarshal(up.data.Materialize(), request), proto.Unmarshal(down.data.Materialize(), response)); err != nil {
				t.Fatal(err)
			}
			usesLease := m.Name() != "LeaseGrant" && m.Name() != "Resign"
			eachScalar(request.ProtoReflect(), func(f protoreflect.FieldDescriptor, v protoreflect.Value) {
				if isKey(f) && string(v.Bytes()) != "tenant/k" || usesLease && isLease(f) && v.Int() == 7 {
					t.Errorf("%s: the member gets %s as the tenant sent it", method, f.FullName())
				}
			})
			eachScalar(response.ProtoReflect(), func(f protoreflect.FieldDescriptor, v protoreflect.Value) {
				if isKey(f) && string(v.Bytes()) != "k" {
					t.Errorf("%s: the tenant gets %s as the member sent it", method, f.FullName())
				}
			})
		}
	}
}

func TestNamespace_HistoryHasOnlyOwnKeys(t *testing.T) {
	m := startMember(t)
	m.put(t, "secret", "x")
	m.put(t, "tenant/k", "v")
	m.put(t, "tenant0", "x")
	conn := startProxy(t, m.conn, Options{Namespace: "tenant/"})
	stream, err := admin.NewHistoryClient(conn).Changes(t.Context(), &admin.ChangesRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		t.Fatal(err)
	}
	if r, err := stream.Recv(); err != nil || len(r.Changes) != 1 || string(r.Changes[0].Key) != "k" {
		t.Errorf("got %v, %v", r, err)
	}
}

func TestNamespace_EndsAfterItsLastKey(t *testing.T) {
	for n, want := range map[namespace]string{"a/": "a0", "a\xff": "b", "\xff\xff": "\x00", "a\xfe": "a\xff", "a\ufffd": "a\xef\xbf\xbe"} {
		if got := string(n.end()); got != want {
			t.Errorf("%q ends at %q, want %q", n, got, want)
		}
	}
}

func TestNamespace_RevokesOnlyOwnLeases(t *testing.T) {
	m := startMember(t)
	conn := startProxy(t, m.conn, Options{Namespace: "tenant/"})
	leases := pb.NewLeaseClient(conn)
	for id, key := range map[int64]string{7: "tenant/a", 8: "secret"} {
		if _, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: 60}); err != nil {
			t.Fatal(err)
		}
		if _, err := m.kv.Put(t.Context(), &pb.PutRequest{Key: []byte(key), Lease: id}); err != nil {
			t.Fatal(err)
		}
	}
	if r, err := leases.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: 8, Keys: true}); err != nil || len(r.Keys) > 0 {
		t.Errorf("got %v, %v; want no keys", r, err)
	}
	if _, err := leases.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 8}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("the lease of another key was revoked: %v", err)
	}
	if _, err := leases.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 7}); err != nil {
		t.Error(err)
	}
}

// Requests with a token are not shared, but stay within the namespace, too.
func TestNamespace_HoldsForRequestsWithAToken(t *testing.T) {
	m := startMember(t)
	conn := startProxy(t, m.conn, Options{Namespace: "tenant/"})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "token", "none")
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.Send(createRequest(&pb.WatchCreateRequest{RangeEnd: []byte{0}})); err != nil {
		t.Fatal(err)
	}
	w := &testWatch{TB: t, stream: stream}
	if r := w.receive(); !r.Created || r.Canceled {
		t.Fatalf("got %v, want created", r)
	}
	m.put(t, "secret", "x")
	if events := w.until(m.put(t, "tenant/k", "v")); len(events) != 1 || string(events[0].Kv.Key) != "k" {
		t.Errorf("got %v", events)
	}
}
