// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// server is one of the compared servers, with a transcript of every step and its
// outcome. Only the test's own goroutine uses it.
type server struct {
	testing.TB
	endpoint
	name string
	conn *grpc.ClientConn

	cluster       *cluster // nil for a single member
	baseRevision  int64    // what the scenario calls revision 1 is baseRevision+1
	token         string   // sent with requests over gRPC, unless empty
	authorization string   // sent with requests over HTTP, unless empty
	clientUser    string   // user and password of etcd's client, unless empty
	transcript    []entry
}

// entry is one step of a scenario.
type entry struct {
	step, outcome string
	exception     string // why the outcome must differ: a name in exceptions
}

// open starts a server and waits until it serves and knows the cluster's version.
// Before that, a request to enable a downgrade crashes etcd.
func (v variant) open(t testing.TB, flags ...string) *server {
	t.Helper()
	s := connect(t, v.name, v.start(t, flags...))
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	_, err := pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte("ready")}, grpc.WaitForReady(true))
	if err != nil {
		t.Fatalf("%s does not answer: %v", s.name, err)
	}
	testprocess.Eventually(t, s.name+" knows the cluster's version", s.clusterVersionKnown)
	return s
}

// connect returns a client of a server, which need not answer yet.
func connect(t testing.TB, name string, at endpoint) *server {
	t.Helper()
	s := &server{TB: t, endpoint: at, name: name}
	transport := insecure.NewCredentials()
	if s.tls != nil {
		transport = credentials.NewTLS(s.tls)
	}
	var err error
	s.conn, err = grpc.NewClient(s.target(), grpc.WithTransportCredentials(transport),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.conn.Close() })
	return s
}

// send sends requests, one after the other, and records the responses.
func (s *server) send(requests ...proto.Message) {
	s.Helper()
	for _, r := range requests {
		s.sendOne(r)
	}
}

// sendOne also returns the response, or nil after an error.
func (s *server) sendOne(r proto.Message) proto.Message {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	response, err := call(s.withToken(ctx), s.connFor(r), s.shiftRevisions(r))
	for s.usesAppliedAuthRevision() && errors.Is(rpctypes.Error(err), rpctypes.ErrAuthOldRevision) {
		response, err = call(s.withToken(ctx), s.connFor(r), s.shiftRevisions(r))
	}
	s.record(describe(r), outcome(r, response, err))
	if err != nil {
		return nil
	}
	return response
}

// usesAppliedAuthRevision reports whether a request gets the revision of the permissions
// that its member has applied so far, and so is refused while that member lags. Both
// programs treat simple tokens in this way, and etcd certificates too.
func (s *server) usesAppliedAuthRevision() bool {
	return s.cluster != nil && (s.token != "" || s.name == etcdPlaintext.name)
}

// shiftRevisions adds the base revision to the revisions in a request.
func (s *server) shiftRevisions(r proto.Message) proto.Message {
	if s.baseRevision == 0 {
		return r
	}
	r = proto.Clone(r)
	visitMessages(r.ProtoReflect(), func(m protoreflect.Message) {
		m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
			if f.Kind() == protoreflect.Int64Kind && strings.HasSuffix(string(f.Name()), "revision") && v.Int() > 0 {
				m.Set(f, protoreflect.ValueOfInt64(v.Int()+s.baseRevision))
			}
			return true
		})
	})
	return r
}

func (s *server) withToken(ctx context.Context) context.Context {
	if s.token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "token", s.token)
}

// record adds a step to the transcript.
func (s *server) record(step, outcome string) {
	s.transcript = append(s.transcript, entry{step: step, outcome: outcome})
}

// expectDifference marks the steps that run records with an exception.
func (s *server) expectDifference(exception string, run func()) {
	s.Helper()
	if _, listed := exceptions[exception]; !listed {
		s.Fatalf("%q is not in the table exceptions", exception)
	}
	before := len(s.transcript)
	run()
	for i := before; i < len(s.transcript); i++ {
		s.transcript[i].exception = exception
	}
}

// call sends a request to the unary method that takes this type.
func call(ctx context.Context, conn *grpc.ClientConn, r proto.Message) (proto.Message, error) {
	method := unaryMethods[r.ProtoReflect().Descriptor().FullName()]
	if method == nil {
		return nil, fmt.Errorf("no method takes a %T", r)
	}
	kind, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	if err != nil {
		return nil, err
	}
	response := kind.New().Interface()
	return response, conn.Invoke(ctx, fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name()), r, response)
}

// unaryMethods are etcd's unary methods by the type of their request.
var unaryMethods = func() map[protoreflect.FullName]protoreflect.MethodDescriptor {
	found := map[protoreflect.FullName]protoreflect.MethodDescriptor{}
	services := pb.File_rpc_proto.Services()
	for i := range services.Len() {
		methods := services.Get(i).Methods()
		for j := range methods.Len() {
			if m := methods.Get(j); !m.IsStreamingClient() && !m.IsStreamingServer() {
				found[m.Input().FullName()] = m
			}
		}
	}
	return found
}()

// maxShown is the length up to which a transcript shows a value or body.
const maxShown = 200

func describe(r proto.Message) string {
	return fmt.Sprintf("%s{%s}", r.ProtoReflect().Descriptor().Name(), format(r))
}

// outcome describes a response or an error, without what differs between servers.
func outcome(request, response proto.Message, err error) string {
	if err != nil {
		return errorText(err)
	}
	response = proto.Clone(response)
	mask(request, response)
	return format(response)
}

func errorText(err error) string {
	s := status.Convert(err)
	return fmt.Sprintf("%v: %s", s.Code(), s.Message())
}

// format returns a message as text on one line.
func format(m proto.Message) string {
	m = proto.Clone(m)
	visitMessages(m.ProtoReflect(), func(m protoreflect.Message) { hashLongValues(m) })
	return prototext.MarshalOptions{}.Format(m)
}

// hashLongValues replaces long values by their length and hash.
func hashLongValues(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if f.Kind() == protoreflect.BytesKind && !f.IsList() && len(v.Bytes()) > maxShown {
			m.Set(f, protoreflect.ValueOfBytes(fmt.Appendf(nil, "%d bytes %x", len(v.Bytes()), sha256.Sum256(v.Bytes()))))
		}
		return true
	})
}

// mask replaces values that differ between servers. They become 1 and not 0, so that
// a missing value is still a difference.
func mask(request, response proto.Message) {
	visitMessages(response.ProtoReflect(), func(m protoreflect.Message) {
		if h, ok := m.Interface().(*pb.ResponseHeader); ok {
			h.ClusterId, h.MemberId, h.RaftTerm = min(h.ClusterId, 1), min(h.MemberId, 1), min(h.RaftTerm, 1)
		}
	})
	maskLeasesOfKeysOnly(request, response)
	switch reply := response.(type) {
	case *pb.LeaseGrantResponse:
		if r, ok := request.(*pb.LeaseGrantRequest); ok && r.ID == 0 && reply.ID > 0 {
			reply.ID = 1
		}
	case *pb.AuthenticateResponse:
		if reply.Token != "" {
			reply.Token = "a token"
		}
	case *pb.LeaseTimeToLiveResponse:
		// The time that is left differs. The long leases of a random run may last for all of it.
		elapsed := max(int64(timeout.Seconds()), reply.GrantedTTL/10)
		if reply.TTL >= 0 && reply.TTL > reply.GrantedTTL-elapsed && reply.TTL <= reply.GrantedTTL {
			reply.TTL = reply.GrantedTTL
		}
		slices.SortFunc(reply.Keys, bytes.Compare) // etcd returns them in random order
	case *pb.LeaseLeasesResponse:
		slices.SortFunc(reply.Leases, func(a, b *pb.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	}
}

// maskLeasesOfKeysOnly leaves the exception "lease in keys only" to its own test.
func maskLeasesOfKeysOnly(request, response proto.Message) {
	keysOnly := false
	if request != nil {
		visitMessages(request.ProtoReflect(), func(m protoreflect.Message) {
			r, _ := m.Interface().(*pb.RangeRequest)
			keysOnly = keysOnly || r.GetKeysOnly()
		})
	}
	visitMessages(response.ProtoReflect(), func(m protoreflect.Message) {
		if r, ok := m.Interface().(*mvccpb.KeyValue); ok && keysOnly && len(r.Value) == 0 {
			r.Lease = 0
		}
	})
}

// visitMessages visits a message and all messages in it.
func visitMessages(m protoreflect.Message, visit func(protoreflect.Message)) {
	visit(m)
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				visitMessages(v.List().Get(i).Message(), visit)
			}
		default:
			visitMessages(v.Message(), visit)
		}
		return true
	})
}
