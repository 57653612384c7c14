// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/mem"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/auth"
)

// rpc is one method of the API, with its message types.
type rpc struct {
	method            string
	request, response proto.Message
	streams           bool
	recipe            bool // waits for other clients, and has etcd's codes
}

// requests returns one valid request for each method.
func requests() map[string]proto.Message {
	kv, lease, maintenance := "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Maintenance/"
	locks, elections, leads := "/v3lockpb.Lock/", "/v3electionpb.Election/", &recipe.LeaderKey{Name: []byte("e"), Key: []byte("e/7"), Rev: 2, Lease: 7}
	cluster, health, local := "/etcdserverpb.Cluster/", "/grpc.health.v1.Health/", "/cleat.admin.v1.Admin/"
	reflected := &reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: "x"}}
	all := map[string]proto.Message{
		kv + "Range":                      &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Limit: 3, SortOrder: 1, SortTarget: 2},
		kv + "Put":                        &pb.PutRequest{Key: []byte("a"), Value: []byte("v"), Lease: 7, PrevKv: true},
		kv + "DeleteRange":                &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, PrevKv: true},
		kv + "Txn":                        fuzzTxn(),
		kv + "Compact":                    &pb.CompactionRequest{Revision: 1, Physical: true},
		kv + "RangeStream":                &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}},
		"/etcdserverpb.Watch/Watch":       watchCreate(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), StartRevision: 1, PrevKv: true, Fragment: true}),
		lease + "LeaseGrant":              &pb.LeaseGrantRequest{ID: 7, TTL: 10},
		lease + "LeaseRevoke":             &pb.LeaseRevokeRequest{ID: 7},
		lease + "LeaseTimeToLive":         &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true},
		lease + "LeaseLeases":             &pb.LeaseLeasesRequest{},
		lease + "LeaseKeepAlive":          &pb.LeaseKeepAliveRequest{ID: 7},
		maintenance + "Status":            &pb.StatusRequest{},
		maintenance + "Alarm":             &pb.AlarmRequest{Action: 1, Alarm: 1},
		maintenance + "Defragment":        &pb.DefragmentRequest{},
		maintenance + "Hash":              &pb.HashRequest{},
		maintenance + "HashKV":            &pb.HashKVRequest{Revision: 1},
		maintenance + "MoveLeader":        &pb.MoveLeaderRequest{TargetID: 9},
		maintenance + "Downgrade":         &pb.DowngradeRequest{Version: "3.6"},
		maintenance + "Snapshot":          &pb.SnapshotRequest{},
		cluster + "MemberList":            &pb.MemberListRequest{Linearizable: true},
		cluster + "MemberAdd":             &pb.MemberAddRequest{PeerURLs: []string{"x"}},
		cluster + "MemberRemove":          &pb.MemberRemoveRequest{ID: 9},
		cluster + "MemberPromote":         &pb.MemberPromoteRequest{ID: 9},
		cluster + "MemberUpdate":          &pb.MemberUpdateRequest{ID: 9, PeerURLs: []string{"https://x:1"}},
		locks + "Lock":                    &recipe.LockRequest{Name: []byte("l"), Lease: 7},
		locks + "Unlock":                  &recipe.UnlockRequest{Key: []byte("l/7")},
		elections + "Campaign":            &recipe.CampaignRequest{Name: []byte("e"), Lease: 7, Value: []byte("v")},
		elections + "Proclaim":            &recipe.ProclaimRequest{Leader: leads, Value: []byte("w")},
		elections + "Leader":              &recipe.LeaderRequest{Name: []byte("e")},
		elections + "Observe":             &recipe.LeaderRequest{Name: []byte("e")},
		elections + "Resign":              &recipe.ResignRequest{Leader: leads},
		health + "Check":                  &healthpb.HealthCheckRequest{Service: "x"},
		health + "List":                   &healthpb.HealthListRequest{},
		health + "Watch":                  &healthpb.HealthCheckRequest{Service: "x"},
		"/" + historyService + "/Changes": &admin.ChangesRequest{Key: []byte("a"), RangeEnd: []byte("z"), Since: 1, Limit: 3, Values: true},
		"/" + historyService + "/Locate":  &admin.LocateRequest{Time: timestamppb.New(time.Unix(9, 9))},
		"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo":      reflected,
		"/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": reflected,
		local + "IssueCertificate":                                       &admin.IssueCertificateRequest{Csr: []byte("x"), Profile: "client", TtlSeconds: 9},
		local + "Status":                                                 &admin.StatusRequest{},
		local + "Invite":                                                 &admin.InviteRequest{Learner: true, TtlSeconds: 9, Uses: 2, Member: 7},
		local + "ListTokens":                                             &admin.ListTokensRequest{},
		local + "RevokeToken":                                            &admin.RevokeTokenRequest{Token: "x"},
		local + "Join":                                                   &admin.JoinRequest{Token: "x", Address: "y", Discard: true},
		local + "DeleteKept":                                             &admin.DeleteKeptRequest{Name: "20261226T101500Z"},
		local + "Recover":                                                &admin.RecoverRequest{ForceNewCluster: true},
		local + "Init":                                                   &admin.InitRequest{SecondSite: true},
		local + "Reload":                                                 &admin.ReloadRequest{},
		local + "CreateToken":                                            &admin.CreateTokenRequest{Client: "x", TtlSeconds: 9, Uses: 2},
		local + "CreateStepToken":                                        &admin.CreateStepTokenRequest{Profile: "client", Name: "x"},
		local + "CAStatus":                                               &admin.CAStatusRequest{},
		local + "RotateCA":                                               &admin.RotateCARequest{Act: "abort", Until: "trusted"},
		local + "RequestCA":                                              &admin.RequestCARequest{},
		local + "ImportCA":                                               &admin.ImportCARequest{CertificatesPem: []byte("x"), KeyPem: []byte("y")},
		local + "ListCertificates":                                       &admin.ListCertificatesRequest{Certificate: "x", Ended: true},
		local + "RevokeCertificate":                                      &admin.RevokeCertificateRequest{Certificate: "x", Reason: "superseded"},
		local + "RevocationList":                                         &admin.RevocationListRequest{Issuer: "x"},
		local + "Audit":                                                  &admin.AuditRequest{},
		local + "LockCA":                                                 &admin.LockCARequest{RemoveFile: true},
		local + "UnlockCA":                                               &admin.UnlockCARequest{Keys: []byte("x")},
		local + "RotateClusterKey":                                       &admin.RotateClusterKeyRequest{PatienceSeconds: 9},
		local + "ExportClusterKey":                                       &admin.ExportClusterKeyRequest{},
		local + "ConfirmExport":                                          &admin.ConfirmExportRequest{Id: "x"},
		local + "LogInAgent":                                             &admin.LogInAgentRequest{Token: "cleat1.A.B", Address: "127.0.0.1:2381", Who: "@web", Namespace: "a/"},
		local + "AddAgentAccess":                                         &admin.AddAgentAccessRequest{Rule: &admin.AgentAccess{Who: "web", User: "app"}},
		local + "RemoveAgentAccess":                                      &admin.RemoveAgentAccessRequest{Who: "web"},
		local + "LogOutAgent":                                            &admin.LogOutAgentRequest{},
		local + "RemovePlainKey":                                         &admin.RemovePlainKeyRequest{},
	}
	all[admin.Activity_Report_FullMethodName] = &admin.ReportRequest{Counters: true, WatcherLimit: 3, WatcherPrefix: []byte("a")}
	all[admin.Activity_Leases_FullMethodName] = &admin.LeasesRequest{Limit: 3}
	all[admin.Activity_Locks_FullMethodName] = &admin.LocksRequest{Prefix: []byte("l"), Limit: 3}
	all[admin.Activity_RevokeLeases_FullMethodName] = &admin.RevokeLeasesRequest{Owner: "alice"}
	all[admin.Source_Revocations_FullMethodName] = &admin.SourceRevocationsRequest{Known: []byte("a")}
	all[admin.Source_Fence_FullMethodName] = &admin.FenceRequest{Action: admin.FenceRequest_LIFT, Successor: 7, Index: 1}
	all[admin.Access_ReadAccess_FullMethodName] = &admin.ReadAccessRequest{}
	all[admin.Access_ApplyAccess_FullMethodName] = &admin.ApplyAccessRequest{
		From:   &admin.AccessVersion{AuthRevision: 1},
		Users:  []*admin.AccessUser{{Name: "a", Roles: []string{"a"}}},
		Roles:  []*admin.AccessRole{{Name: "a", Permissions: []*admin.AccessPermission{{Key: []byte("a")}}}},
		Limits: &admin.AccessLimits{Quotas: []*admin.PrefixQuota{{Prefix: []byte("z"), Bytes: 1 << 30}}},
	}
	all[admin.Source_Limits_FullMethodName] = &admin.SourceLimitsRequest{Leases: []int64{1, 0}}
	all[admin.Source_Lineage_FullMethodName] = &admin.LineageRequest{}
	all[admin.Browse_List_FullMethodName] = &admin.ListRequest{Prefix: []byte("a"), Start: []byte("ab"), Limit: 3, NamespaceLength: 1}
	all[admin.Browse_Usage_FullMethodName] = &admin.UsageRequest{Prefix: []byte("a"), Depth: 2, Limit: 3}
	all[admin.Browse_Quotas_FullMethodName] = &admin.QuotasRequest{Prefix: []byte("ab"), NamespaceLength: 1}
	all[admin.Browse_Search_FullMethodName] = &admin.SearchRequest{Prefix: []byte("a"), Pattern: "^(a|v){1,9}", Keys: true, Values: true, Limit: 3, NamespaceLength: 1}
	for name, r := range map[string]proto.Message{
		"AuthEnable": &pb.AuthEnableRequest{}, "AuthDisable": &pb.AuthDisableRequest{}, "AuthStatus": &pb.AuthStatusRequest{},
		"Authenticate":         &pb.AuthenticateRequest{Name: "root", Password: "root"},
		"UserAdd":              &pb.AuthUserAddRequest{Name: "root", Password: "root", Options: &authpb.UserAddOptions{}},
		"UserGet":              &pb.AuthUserGetRequest{Name: "root"},
		"UserList":             &pb.AuthUserListRequest{},
		"UserDelete":           &pb.AuthUserDeleteRequest{Name: "alice"},
		"UserChangePassword":   &pb.AuthUserChangePasswordRequest{Name: "root", HashedPassword: "IyM="},
		"UserGrantRole":        &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"},
		"UserRevokeRole":       &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "a"},
		"RoleAdd":              &pb.AuthRoleAddRequest{Name: "a"},
		"RoleGet":              &pb.AuthRoleGetRequest{Role: "a"},
		"RoleList":             &pb.AuthRoleListRequest{},
		"RoleDelete":           &pb.AuthRoleDeleteRequest{Role: "a"},
		"RoleGrantPermission":  &pb.AuthRoleGrantPermissionRequest{Name: "a", Perm: &authpb.Permission{PermType: 2, Key: []byte("a"), RangeEnd: []byte("b")}},
		"RoleRevokePermission": &pb.AuthRoleRevokePermissionRequest{Role: "a", Key: []byte("a"), RangeEnd: []byte("b")},
	} {
		all["/etcdserverpb.Auth/"+name] = r
	}
	return all
}

// rpcs returns the methods that the socket's server offers. It fails the test
// if one has no request in requests.
func rpcs(t testing.TB, s *testServer) (all []rpc) {
	t.Helper()
	begin := requests()
	for service, info := range s.socketGRPC.Servers()[0].GetServiceInfo() {
		for _, m := range info.Methods {
			r := rpc{method: "/" + service + "/" + m.Name}
			r.recipe = strings.HasPrefix(service, "v3")
			r.request = begin[r.method]
			if r.request == nil {
				t.Errorf("%s has no request in requests()", r.method)
				continue
			}
			described, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + m.Name))
			if err != nil {
				t.Fatal(err)
			}
			method := described.(protoreflect.MethodDescriptor)
			r.streams = method.IsStreamingClient() || method.IsStreamingServer()
			response, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
			if err != nil {
				t.Fatal(err)
			}
			r.response = response.New().Interface()
			all = append(all, r)
		}
	}
	slices.SortFunc(all, func(a, b rpc) int { return strings.Compare(a.method, b.method) })
	return all
}

// countedMembers refuses and counts changes of the membership.
type countedMembers struct {
	oneMember
	changes atomic.Int64
}

func (v *countedMembers) Add(ctx context.Context, urls []string, learner bool) (*pb.Member, error) {
	v.changes.Add(1)
	return v.oneMember.Add(ctx, urls, learner)
}
func (v *countedMembers) Remove(context.Context, uint64) error           { return v.refuse() }
func (v *countedMembers) Update(context.Context, uint64, []string) error { return v.refuse() }
func (v *countedMembers) Promote(context.Context, uint64) error          { return v.refuse() }
func (v *countedMembers) MoveLeader(context.Context, uint64) error       { return v.refuse() }

func (v *countedMembers) refuse() error { v.changes.Add(1); return rpctypes.ErrGRPCMemberNotFound }

// startFuzzed starts a server with all services. The admin services are not
// implemented, and say so.
func startFuzzed(t testing.TB) *testServer {
	t.Helper()
	return startServer(t, func(c *Config) {
		c.Members = new(countedMembers)
		c.RegisterAdmin = func(r grpc.ServiceRegistrar) { admin.RegisterAdminServer(r, admin.UnimplementedAdminServer{}) }
	})
}

func fuzzTxn() *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte("a"), Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte("v")}}},
		Success: ops(putKeyOp("a"), rangeOp(&pb.RangeRequest{Key: []byte("a")}), txnOp(ops(putKeyOp("b")), ops(deleteRangeOp("b", "")))),
		Failure: ops(deleteRangeOp("a", "c"), putKeyOp("d")),
	}
}

func watchCreate(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

// rawCodec lets a client send and receive any bytes as a message.
type rawCodec struct{}

func (rawCodec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(*v.(*[]byte))}, nil
}

func (rawCodec) Unmarshal(data mem.BufferSlice, v any) error {
	*v.(*[]byte) = data.Materialize()
	return nil
}

func (rawCodec) Name() string { return "proto" }

// send sends bytes to a method and returns the first response. A stream that
// ends without a response returns an empty one.
func (r rpc) send(ctx context.Context, conn *grpc.ClientConn, request []byte) (response []byte, err error) {
	timeout := 10 * time.Second
	if r.recipe {
		timeout = 20 * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if !r.streams {
		err = conn.Invoke(ctx, r.method, &request, &response, grpc.ForceCodecV2(rawCodec{}))
		return response, err
	}
	desc := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := conn.NewStream(ctx, desc, r.method, grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return nil, err
	}
	if err := stream.SendMsg(&request); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if _, isWatch := r.request.(*pb.WatchRequest); isWatch {
		// The watch ignores unknown requests, so a valid one follows.
		probe, _ := proto.Marshal(watchCreate(&pb.WatchCreateRequest{Key: []byte("probe")}))
		_ = stream.SendMsg(&probe) // RecvMsg returns the error if the stream has ended
	}
	_ = stream.CloseSend() // only fails if the stream does
	err = stream.RecvMsg(&response)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return response, err
}

// fingerprint returns everything that a request could change: the keys with
// their history, the rest of the state machine, and the membership.
func (s *testServer) fingerprint() (string, error) {
	hash, err := s.store.HashKV(0)
	tables := fnv.New64a()
	for table := range 256 {
		err = errors.Join(err, s.store.Scan(byte(table), nil, func(key, value []byte) error {
			fmt.Fprintf(tables, "%d %q %q\n", table, key, value)
			return nil
		}))
	}
	m := s.config.Machine
	return fmt.Sprintf("keys %+v, compacted at %d, tables %x, %d leases, members %v, alarms %v, %d asked to change members",
		hash, s.store.Compacted(), tables.Sum64(), m.Leases().Len(), m.Members(), m.Alarms(), s.config.Members.(*countedMembers).changes.Load()), err
}

// answered checks that well-formed bytes get a valid response, or an error that
// is not the server's fault.
func (r rpc) responded(ctx context.Context, s *testServer, conn *grpc.ClientConn, request []byte) error {
	if r.malformed(request) {
		return r.refused(ctx, s, conn, request)
	}
	response, err := r.send(ctx, conn, request)
	if err == nil {
		return proto.Unmarshal(response, proto.Clone(r.response))
	}
	code := status.Code(err)
	switch {
	case r.recipe && (code == codes.Unknown || code == codes.DeadlineExceeded):
		return nil
	case code == codes.Unknown && (strings.Contains(err.Error(), auth.ErrNoPassword.Error()) || strings.Contains(err.Error(), auth.ErrPasswordTooLong.Error())):
		return nil // etcd has no code for this either
	}
	switch code {
	case codes.Internal, codes.Unknown, codes.DeadlineExceeded, codes.Unavailable:
		return fmt.Errorf("%x: well-formed request failed with a server error: %w", request, err)
	}
	return nil
}

func (r rpc) malformed(request []byte) bool {
	return proto.Unmarshal(request, proto.Clone(r.request)) != nil
}

// refused checks that malformed bytes reach no handler and change nothing.
func (r rpc) refused(ctx context.Context, s *testServer, conn *grpc.ClientConn, requests ...[]byte) error {
	before, err := s.fingerprint()
	if err != nil {
		return err
	}
	for _, request := range requests {
		response, err := r.send(ctx, conn, request)
		if err == nil {
			return fmt.Errorf("malformed request %x got the response %x", request, response)
		}
		if !r.streams && status.Code(err) == codes.Unimplemented { // a stream may end before it reads
			return fmt.Errorf("malformed request %x reached the handler: %w", request, err)
		}
	}
	after, err := s.fingerprint()
	if err == nil && after != before {
		err = fmt.Errorf("a malformed request, one of %x, changed the state:\n%s\nbefore:\n%s", requests, after, before)
	}
	return err
}

// requests must not name methods that no server offers: nobody would notice
// that they are not fuzzed.
func TestFuzz_CoversAllRPCs(t *testing.T) {
	offered := rpcs(t, startFuzzed(t))
	for method := range requests() {
		if !slices.ContainsFunc(offered, func(r rpc) bool { return r.method == method }) {
			t.Errorf("no server offers %s", method)
		}
	}
}

func FuzzRequests(f *testing.F) {
	s := startFuzzed(f)
	all := rpcs(f, s)
	for i, r := range all {
		valid, err := proto.Marshal(r.request)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(uint8(i), valid)
		f.Add(uint8(i), []byte{})
		f.Add(uint8(i), []byte{0xff})
		if len(valid) > 1 {
			f.Add(uint8(i), valid[:len(valid)-1])
		}
	}
	conn := s.dial(f)
	f.Fuzz(func(t *testing.T, which uint8, request []byte) {
		r := all[int(which)%len(all)]
		if err := r.responded(t.Context(), s, conn, request); err != nil {
			t.Fatalf("%s: %v", r.method, err)
		}
	})
}

// This test runs mutations without the fuzzing engine. It checks the state once
// for all malformed requests of a method, because that takes longer than sending
// them. Malformed requests come first: a canceled lock or campaign, which is
// well-formed, may still change the state after its response.
func TestFuzz_MutatedRequestsGetAResponse(t *testing.T) {
	s := startFuzzed(t)
	conn := s.dial(t)
	random := rand.New(rand.NewPCG(1, 2))
	all := rpcs(t, s)
	wellFormed := make([][][]byte, len(all))
	for i, r := range all {
		valid, err := proto.Marshal(r.request)
		if err != nil {
			t.Fatal(err)
		}
		var malformed [][]byte
		for range 150 {
			if request := mutate(random, valid); r.malformed(request) {
				malformed = append(malformed, request)
			} else {
				wellFormed[i] = append(wellFormed[i], request)
			}
		}
		if err := r.refused(t.Context(), s, conn, malformed...); err != nil {
			t.Fatalf("%s: %v", r.method, err)
		}
	}
	for i, r := range all {
		for _, request := range wellFormed[i] {
			if err := r.responded(t.Context(), s, conn, request); err != nil {
				t.Fatalf("%s: %v", r.method, err)
			}
		}
	}
}

func mutate(random *rand.Rand, valid []byte) []byte {
	b := append([]byte(nil), valid...)
	for range 1 + random.IntN(3) {
		switch at := random.IntN(len(b) + 1); {
		case at == len(b):
			b = append(b, byte(random.Uint32()))
		case random.IntN(4) == 0:
			b = append(b[:at], b[at+1:]...)
		case random.IntN(2) == 0:
			b[at] ^= 1 << random.IntN(8)
		default:
			b[at] = byte(random.Uint32())
		}
	}
	return b
}
