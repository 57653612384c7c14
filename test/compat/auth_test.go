// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// fastHashing makes bcrypt as cheap as it can be.
var fastHashing = []string{"--bcrypt-cost=4"}

func addUser(name, password string) *pb.AuthUserAddRequest {
	return &pb.AuthUserAddRequest{Name: name, Password: password}
}

func grantPermission(role, key, end string, kind authpb.Permission_Type) *pb.AuthRoleGrantPermissionRequest {
	return &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)}}
}

// login logs a user in and sends the token from now on. The password is the name.
func (s *server) login(name string) {
	s.Helper()
	s.token = ""
	r, granted := s.sendOne(&pb.AuthenticateRequest{Name: name, Password: name}).(*pb.AuthenticateResponse)
	if !granted || r.Token == "" {
		s.Fatalf("%s: no token for %s", s.name, name)
	}
	s.token = r.Token
}

// createUsers creates root; alice, who reads and writes [a, b), writes w and reads
// from r on; bob, who has no permissions; and host, who has no password. It enables
// authentication and logs root in.
func (s *server) createUsers() {
	s.Helper()
	s.send(
		addUser("root", "root"), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, addUser("alice", "alice"), addUser("bob", "bob"),
		&pb.AuthUserAddRequest{Name: "host", Options: &authpb.UserAddOptions{NoPassword: true}},
		&pb.AuthRoleAddRequest{Name: "writer"}, &pb.AuthRoleAddRequest{Name: "reader"},
		grantPermission("writer", "a", "b", authpb.Permission_READWRITE), grantPermission("writer", "w", "", authpb.Permission_WRITE),
		grantPermission("reader", "r", "\x00", authpb.Permission_READ),
		&pb.AuthUserGrantRoleRequest{User: "alice", Role: "writer"}, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "reader"},
		&pb.AuthEnableRequest{},
	)
	s.login("root")
}

func TestAuthManagement(t *testing.T) {
	compareWithFlags(t, grpcVariants, fastHashing, authManagement)
}

func authManagement(s *server) {
	status := &pb.AuthStatusRequest{}
	lists := []proto.Message{&pb.AuthUserListRequest{}, &pb.AuthRoleListRequest{}, status}
	s.send(status, &pb.AuthDisableRequest{}, &pb.AuthEnableRequest{}, status, &pb.AuthenticateRequest{Name: "root", Password: "root"})
	s.send(addUser("", ""), addUser("", "x"), addUser("root", "root"), addUser("root", "x"), addUser("empty", ""), addUser("long", strings.Repeat("x", 73)),
		&pb.AuthUserAddRequest{Name: "host", Password: "x", Options: &authpb.UserAddOptions{NoPassword: true}},
		&pb.AuthUserAddRequest{Name: "hashed", HashedPassword: "IyM="}, &pb.AuthEnableRequest{})
	s.send(&pb.AuthUserGetRequest{}, &pb.AuthUserGetRequest{Name: "root"}, &pb.AuthUserGetRequest{Name: "none"}, &pb.AuthUserDeleteRequest{}, &pb.AuthUserDeleteRequest{Name: "none"})
	s.send(&pb.AuthUserChangePasswordRequest{}, &pb.AuthUserChangePasswordRequest{Name: "none", Password: "x"}, &pb.AuthUserChangePasswordRequest{Name: "none", HashedPassword: "!"},
		&pb.AuthUserChangePasswordRequest{Name: "empty"}, &pb.AuthUserChangePasswordRequest{Name: "empty", HashedPassword: "!"}, &pb.AuthUserChangePasswordRequest{Name: "host", HashedPassword: "!"},
		&pb.AuthUserChangePasswordRequest{Name: "host", Password: "x"}, &pb.AuthUserChangePasswordRequest{Name: "empty", Password: strings.Repeat("x", 73)},
		&pb.AuthUserChangePasswordRequest{Name: "empty", Password: "x", HashedPassword: "!"})
	s.send(lists...)
	s.send(&pb.AuthRoleAddRequest{}, &pb.AuthRoleAddRequest{Name: "a"}, &pb.AuthRoleAddRequest{Name: "a"}, &pb.AuthRoleAddRequest{Name: "b"},
		&pb.AuthRoleGetRequest{}, &pb.AuthRoleGetRequest{Role: "root"}, &pb.AuthRoleGetRequest{Role: "a"}, &pb.AuthRoleDeleteRequest{}, &pb.AuthRoleDeleteRequest{Role: "none"},
		&pb.AuthRoleAddRequest{Name: "root"}, &pb.AuthRoleGetRequest{Role: "root"})
	for _, p := range [][2]string{{"", ""}, {"", "\x00"}, {"b", "a"}, {"a", "a"}, {"a", "\x00"}, {"\x00", "\x00"}, {"aa", ""}, {"k", "z"}, {"b", ""}, {"c", "\x00"}} {
		for _, kind := range []authpb.Permission_Type{authpb.Permission_READ, authpb.Permission_WRITE, authpb.Permission_READWRITE, 7} {
			s.send(grantPermission("a", p[0], p[1], kind))
		}
		s.send(grantPermission("none", p[0], p[1], authpb.Permission_READ), &pb.AuthRoleGetRequest{Role: "a"}, status)
	}
	s.send(&pb.AuthRoleGrantPermissionRequest{Name: "a"}, &pb.AuthRoleGrantPermissionRequest{Name: "none"}, grantPermission("b", "k", "", authpb.Permission_READ))
	s.send(&pb.AuthRoleRevokePermissionRequest{}, &pb.AuthRoleRevokePermissionRequest{Role: "none"}, &pb.AuthRoleRevokePermissionRequest{Role: "a", Key: []byte("k")},
		&pb.AuthRoleRevokePermissionRequest{Role: "a", Key: []byte("k"), RangeEnd: []byte("z")}, &pb.AuthRoleRevokePermissionRequest{Role: "a", Key: []byte("k"), RangeEnd: []byte("z")}, &pb.AuthRoleGetRequest{Role: "a"})
	s.send(&pb.AuthUserGrantRoleRequest{}, &pb.AuthUserGrantRoleRequest{User: "none", Role: "a"}, &pb.AuthUserGrantRoleRequest{User: "root", Role: "none"}, &pb.AuthUserGrantRoleRequest{User: "root", Role: "b"},
		&pb.AuthUserGrantRoleRequest{User: "root", Role: "a"}, status, &pb.AuthUserGrantRoleRequest{User: "root", Role: "a"}, status, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, &pb.AuthUserGetRequest{Name: "root"})
	s.send(&pb.AuthUserRevokeRoleRequest{}, &pb.AuthUserRevokeRoleRequest{Name: "none", Role: "a"}, &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "none"}, &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}, &pb.AuthEnableRequest{},
		&pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, &pb.AuthRoleDeleteRequest{Role: "a"}, &pb.AuthUserGetRequest{Name: "root"}, &pb.AuthUserDeleteRequest{Name: "empty"})
	s.send(lists...)
	s.send(put("a", "1"), &pb.AuthEnableRequest{})
	s.login("root")
	s.send(lists...)
	s.send(&pb.AuthEnableRequest{}, status, &pb.AuthUserDeleteRequest{Name: "root"}, &pb.AuthRoleDeleteRequest{Role: "root"}, &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"},
		&pb.AuthUserChangePasswordRequest{Name: "root", Password: "root"}, status)
	s.login("root")
	s.send(&pb.AuthDisableRequest{}, &pb.AuthDisableRequest{}, status, put("a", "2"), &pb.AuthenticateRequest{Name: "root", Password: "root"})
	s.send(&pb.AuthUserDeleteRequest{Name: "root"}, &pb.AuthRoleDeleteRequest{Role: "root"}, &pb.AuthEnableRequest{})
	s.send(lists...)
}

// etcd looks only at the first permission that begins with the key.
func TestAuthPermissionGrantedAgain(t *testing.T) {
	compareWithFlags(t, sampled(grpcVariants), fastHashing, func(s *server) {
		s.send(&pb.AuthRoleAddRequest{Name: "a"}, grantPermission("a", "k", "", authpb.Permission_READ), grantPermission("a", "k", "z", authpb.Permission_READWRITE))
		s.expectDifference("permission granted twice", func() {
			s.send(grantPermission("a", "k", "z", authpb.Permission_READ), &pb.AuthRoleGetRequest{Role: "a"})
			s.transcript = append(s.transcript[:len(s.transcript)-2], s.transcript[len(s.transcript)-1])
		})
		s.send(&pb.AuthRoleRevokePermissionRequest{Role: "a", Key: []byte("k"), RangeEnd: []byte("z")}, &pb.AuthRoleGetRequest{Role: "a"})
	})
}

// In etcd the decision depends on which permission it finds first, and so on the
// names of the roles.
func TestAuthRange_Inverted(t *testing.T) {
	compareWithFlags(t, sampled(grpcVariants), fastHashing, func(s *server) {
		s.createUsers()
		s.send(&pb.AuthRoleAddRequest{Name: "one"}, grantPermission("one", "c", "e", authpb.Permission_READ),
			&pb.AuthRoleAddRequest{Name: "two"}, grantPermission("two", "b", "\x00", authpb.Permission_READ),
			&pb.AuthUserGrantRoleRequest{User: "bob", Role: "two"})
		s.login("bob")
		s.send(get("z", "a"))
		s.login("root")
		s.send(&pb.AuthUserGrantRoleRequest{User: "bob", Role: "one"})
		s.login("bob")
		s.expectDifference("inverted range", func() { s.send(get("z", "a")) })
		s.send(get("d", "a"), get("a", "\x00"), get("z", ""))
	})
}

func TestAuthLogin(t *testing.T) { compareWithFlags(t, grpcVariants, fastHashing, logins) }

func logins(s *server) {
	s.createUsers()
	s.send(&pb.AuthStatusRequest{})
	for _, r := range []*pb.AuthenticateRequest{{}, {Name: "root"}, {Name: "root", Password: "alice"}, {Name: "none", Password: "none"}, {Name: "host"}, {Name: "host", Password: "host"}, {Name: "alice", Password: "alice"}} {
		s.send(r)
	}
	for _, token := range []string{"none", "a.b", "abcdefghijklmnop.1", "abcdefghijklmnop.1.1", "Bearer x", "."} {
		s.token = token
		s.send(put("a", "1"), get("a", ""), &pb.RangeRequest{}, &pb.AuthStatusRequest{}, &pb.AuthUserListRequest{}, &pb.AuthEnableRequest{}, &pb.LeaseGrantRequest{ID: 5, TTL: 100},
			&pb.CompactionRequest{Revision: 1}, &pb.MemberListRequest{}, &pb.AlarmRequest{}, &pb.AuthenticateRequest{Name: "bob", Password: "bob"})
	}
	// A token ends when the user's password changes or the user is deleted.
	s.login("bob")
	bob := s.token
	s.login("root")
	root := s.token
	s.send(&pb.AuthUserChangePasswordRequest{Name: "bob", Password: "new"})
	s.token = bob
	s.send(get("a", ""), &pb.AuthenticateRequest{Name: "bob", Password: "bob"}, &pb.AuthenticateRequest{Name: "bob", Password: "new"})
	s.login("alice")
	alice := s.token
	s.send(put("a", "1"))
	s.token = root
	s.send(&pb.AuthUserDeleteRequest{Name: "alice"})
	s.token = alice
	s.send(put("a", "1"))
	s.token = root
	s.send(&pb.AuthDisableRequest{})
	s.token = ""
	s.send(&pb.AuthEnableRequest{})
	s.token = root
	s.send(put("a", "1"))
}

func TestAuthKeys(t *testing.T) { compareWithFlags(t, grpcVariants, fastHashing, authKeys) }

func authKeys(s *server) {
	s.createUsers()
	s.send(put("a", "1"), put("ab", "1"), put("b", "1"), put("w", "1"), put("r", "1"))
	windows := [][2]string{{"a", ""}, {"a", "b"}, {"a", "b\x00"}, {"a", "ab"}, {"ab", "b"}, {"a", "\x00"}, {"\x00", "\x00"}, {"b", "a"}, {"a", "a"}, {"b", ""}, {"r", ""}, {"r", "\x00"}, {"s", "\x00"}, {"q", "\x00"}, {"w", ""}, {"w", "\x00"}, {"z", "y"}, {"", ""}}
	for _, user := range []string{"alice", "bob", "root"} {
		s.login(user)
		for _, w := range windows {
			s.send(get(w[0], w[1]), &pb.RangeRequest{Key: []byte(w[0]), RangeEnd: []byte(w[1]), Serializable: true, CountOnly: true},
				&pb.DeleteRangeRequest{Key: []byte(w[0]), RangeEnd: []byte(w[1])}, &pb.DeleteRangeRequest{Key: []byte(w[0]), RangeEnd: []byte(w[1]), PrevKv: true})
			s.sendStream(get(w[0], w[1]))
			p := put(w[0], "2")
			s.send(p, &pb.PutRequest{Key: p.Key, PrevKv: true}, &pb.PutRequest{Key: p.Key, IgnoreValue: true}, &pb.PutRequest{Key: p.Key, IgnoreLease: true, PrevKv: true})
		}
		s.send(&pb.RangeRequest{Key: []byte("a"), Revision: 99}, &pb.RangeRequest{Key: []byte("b"), Revision: 99}, &pb.RangeRequest{Key: []byte("b"), SortOrder: 9})
	}
}

func TestAuthTransactions(t *testing.T) {
	compareWithFlags(t, sampled(grpcVariants), fastHashing, authTransactions)
}

func authTransactions(s *server) {
	s.createUsers()
	s.send(put("a", "1"), put("b", "1"), put("w", "1"))
	ops := []*pb.RequestOp{op(put("a", "2")), op(put("b", "2")), op(get("a", "")), op(get("b", "")), op(get("a", "c")), op(put("w", "2")), op(get("w", "")),
		op(&pb.PutRequest{Key: []byte("w"), PrevKv: true}), op(del("a", "b")), op(del("a", "c")), op(&pb.DeleteRangeRequest{Key: []byte("w"), PrevKv: true}), op(del("w", ""))}
	for _, user := range []string{"alice", "bob", "root"} {
		s.login(user)
		for _, one := range ops {
			s.send(&pb.TxnRequest{Success: []*pb.RequestOp{one}}, &pb.TxnRequest{Failure: []*pb.RequestOp{one}},
				&pb.TxnRequest{Success: []*pb.RequestOp{op(&pb.TxnRequest{Failure: []*pb.RequestOp{one}})}})
		}
		for _, key := range []string{"a", "b", "w"} {
			c := comparing(key, "", pb.Compare_VERSION, pb.Compare_GREATER, 0)
			s.send(&pb.TxnRequest{Compare: []*pb.Compare{c}}, &pb.TxnRequest{Success: []*pb.RequestOp{op(&pb.TxnRequest{Compare: []*pb.Compare{c}})}},
				&pb.TxnRequest{Compare: []*pb.Compare{comparing("a", key+"\x00", pb.Compare_VERSION, pb.Compare_GREATER, 0)}, Success: []*pb.RequestOp{op(get("a", ""))}})
		}
		s.send(&pb.TxnRequest{}, &pb.TxnRequest{Success: []*pb.RequestOp{{}}})
	}
}

func TestAuthLeases(t *testing.T) {
	compareWithFlags(t, sampled(grpcVariants), fastHashing, authLeases)
}

func authLeases(s *server) {
	s.createUsers()
	for id := range int64(5) {
		s.send(&pb.LeaseGrantRequest{ID: id + 1, TTL: 1000})
	}
	leased := func(key string, lease int64) *pb.PutRequest {
		return &pb.PutRequest{Key: []byte(key), Lease: lease}
	}
	s.send(leased("a", 1), leased("b", 2), leased("r", 3), leased("w", 4))
	for _, user := range []string{"alice", "bob", "root"} {
		s.login(user)
		s.send(&pb.LeaseLeasesRequest{}, &pb.LeaseGrantRequest{ID: 50, TTL: 1000})
		for id := range int64(7) {
			s.send(&pb.LeaseTimeToLiveRequest{ID: id}, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
			s.keepAliveOnce(id)
			s.send(leased("ab", id), &pb.TxnRequest{Success: []*pb.RequestOp{op(leased("ab", id))}}, del("ab", ""))
		}
		for _, id := range []int64{1, 2, 5, 9} {
			s.send(&pb.LeaseRevokeRequest{ID: id})
		}
	}
	s.token = "none"
	s.send(&pb.LeaseLeasesRequest{}, &pb.LeaseTimeToLiveRequest{ID: 3}, &pb.LeaseRevokeRequest{ID: 3})
	s.keepAliveOnce(3)
}

// keepAliveOnce records one renewal on a stream of its own.
func (s *server) keepAliveOnce(id int64) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	stream, err := pb.NewLeaseClient(s.conn).LeaseKeepAlive(s.withToken(ctx))
	if err != nil {
		s.Fatal(err)
	}
	r := &pb.LeaseKeepAliveRequest{ID: id}
	if err := stream.Send(r); err != nil && !errors.Is(err, io.EOF) { // the stream may have failed already; Recv returns the error
		s.Fatal(err)
	}
	response, err := stream.Recv()
	s.record(describe(r), outcome(r, response, err))
}

func TestAuthWatches(t *testing.T) { compareWithFlags(t, grpcVariants, fastHashing, authWatches) }

func authWatches(s *server) {
	s.createUsers()
	for _, user := range []string{"alice", "bob", "root", ""} {
		s.token = "none"
		if user != "" {
			s.login(user)
		}
		for _, r := range []*pb.WatchCreateRequest{
			{Key: []byte("a")}, {Key: []byte("a"), RangeEnd: []byte("b")}, {Key: []byte("a"), RangeEnd: []byte("c")}, {Key: []byte("b")}, {},
			{Key: []byte("r"), RangeEnd: []byte{0}}, {Key: []byte("a"), RangeEnd: []byte{0}}, {Key: []byte("b"), StartRevision: -1}, {Key: []byte("w")}, {Key: []byte("b"), RangeEnd: []byte("a")},
		} {
			s.createWatch(r)
		}
	}
}

// createWatch records the response to a create request on a stream of its own.
func (s *server) createWatch(r *pb.WatchCreateRequest) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	stream, err := pb.NewWatchClient(s.conn).Watch(s.withToken(ctx))
	if err != nil {
		s.Fatal(err)
	}
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
	if err := stream.Send(request); err != nil && !errors.Is(err, io.EOF) { // as in keepAliveOnce
		s.Fatal(err)
	}
	response, err := stream.Recv()
	s.record(describe(request), outcome(request, response, err))
}

// adminRequests need the role root, or at least a user.
func adminRequests() []proto.Message {
	return []proto.Message{
		&pb.AuthStatusRequest{}, &pb.AuthUserListRequest{}, &pb.AuthRoleListRequest{}, &pb.AuthUserGetRequest{}, &pb.AuthUserGetRequest{Name: "alice"}, &pb.AuthUserGetRequest{Name: "root"}, &pb.AuthUserGetRequest{Name: "none"},
		&pb.AuthRoleGetRequest{}, &pb.AuthRoleGetRequest{Role: "writer"}, &pb.AuthRoleGetRequest{Role: "root"}, &pb.AuthRoleGetRequest{Role: "none"},
		addUser("new", "new"), addUser("", ""), &pb.AuthUserChangePasswordRequest{Name: "new", Password: "x"}, &pb.AuthUserGrantRoleRequest{User: "new", Role: "writer"}, &pb.AuthUserRevokeRoleRequest{Name: "new", Role: "writer"},
		&pb.AuthUserDeleteRequest{Name: "new"}, &pb.AuthRoleAddRequest{Name: "new"}, grantPermission("new", "n", "", authpb.Permission_READ), &pb.AuthRoleRevokePermissionRequest{Role: "new", Key: []byte("n")},
		&pb.AuthRoleDeleteRequest{Role: "new"}, &pb.AuthEnableRequest{}, put("a", "1"), &pb.CompactionRequest{Revision: 99}, &pb.HashKVRequest{Revision: 99}, &pb.MoveLeaderRequest{TargetID: 9},
		&pb.MemberAddRequest{PeerURLs: []string{"bad"}}, &pb.MemberRemoveRequest{ID: 9}, &pb.MemberPromoteRequest{ID: 9},
	}
}

// requestsForUsers are served to every user. Their responses differ between servers.
func requestsForUsers() []proto.Message {
	return []proto.Message{&pb.StatusRequest{}, &pb.MemberListRequest{}, &pb.MemberListRequest{Linearizable: true}, &pb.AlarmRequest{}, &pb.DefragmentRequest{}}
}

func TestAuthAdministration(t *testing.T) {
	compareWithFlags(t, sampled(grpcVariants), fastHashing, authAdministration)
}

func authAdministration(s *server) {
	s.createUsers()
	for _, user := range []string{"bob", "alice", "root"} {
		s.login(user)
		s.send(adminRequests()...)
		s.recordErrors(requestsForUsers()...)
	}
}

// recordErrors sends requests and records only their errors.
func (s *server) recordErrors(requests ...proto.Message) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	for _, r := range requests {
		_, err := call(s.withToken(ctx), s.conn, r)
		s.record(describe(r), errorText(err))
	}
}

func TestAuthGateway(t *testing.T) { compareWithFlags(t, cleatVariants, fastHashing, authGateway) }

func authGateway(s *server) {
	s.createUsers()
	s.post("/v3/auth/authenticate", `{"name":"root","password":"wrong"}`, `{}`)
	s.authorization = s.token
	s.post("/v3/auth/status", `{}`)
	s.post("/v3/auth/user/list", `{}`)
	s.post("/v3/auth/user/get", `{"name":"alice"}`, `{"name":"none"}`)
	s.post("/v3/auth/role/list", `{}`)
	s.post("/v3/auth/role/get", `{"role":"writer"}`, `{"role":"root"}`)
	s.post("/v3/auth/user/add", `{"name":"new","password":"new"}`, `{"name":"new"}`, `{"name":"free","options":{"no_password":true}}`)
	s.post("/v3/auth/user/grant", `{"user":"new","role":"writer"}`, `{"user":"new","role":"none"}`)
	s.post("/v3/auth/user/revoke", `{"name":"new","role":"writer"}`)
	s.post("/v3/auth/user/changepw", `{"name":"new","password":"x"}`)
	s.post("/v3/auth/user/delete", `{"name":"new"}`)
	s.post("/v3/auth/role/add", `{"name":"new"}`)
	s.post("/v3/auth/role/grant", `{"name":"new","perm":{"permType":"READWRITE","key":"@n"}}`)
	s.post("/v3/auth/role/revoke", `{"role":"new","key":"@n"}`)
	s.post("/v3/auth/role/delete", `{"role":"new"}`)
	s.post("/v3/kv/put", `{"key":"@b","value":"@1"}`)
	s.login("alice")
	for _, bearer := range []string{s.token, "Bearer " + s.token, "none"} {
		s.authorization = bearer
		s.post("/v3/kv/put", `{"key":"@a","value":"@1"}`, `{"key":"@b","value":"@1"}`)
		s.post("/v3/kv/range", `{"key":"@a"}`, `{"key":"@b"}`)
		s.post("/v3/auth/user/list", `{}`)
		s.post("/v3/lease/grant", `{"ID":"7","TTL":"100"}`)
		s.post("/v3/lease/keepalive", `{"ID":"7"}`)
		s.post("/v3/auth/enable", `{}`)
	}
	s.login("root")
	s.authorization = "Bearer " + s.token
	s.post("/v3/auth/disable", `{}`)
}

// A JWT is valid for one revision of the users and roles.
func TestAuthJWT(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte("a secret of the members"), 0o600); err != nil {
		t.Fatal(err)
	}
	compareWithFlags(t, sampled(grpcVariants), append([]string{"--auth-token=jwt,sign-method=HS256,ttl=10m,priv-key=" + key}, fastHashing...), func(s *server) {
		s.createUsers()
		root := s.token
		s.login("alice")
		s.send(put("a", "1"), put("b", "1"), get("a", ""))
		alice := s.token
		s.token = root
		s.send(&pb.AuthRoleAddRequest{Name: "new"})
		for _, token := range []string{alice, root} {
			s.token = token
			s.send(put("a", "1"), get("a", ""), &pb.TxnRequest{}, &pb.TxnRequest{Success: []*pb.RequestOp{op(get("a", ""))}}, del("a", ""), &pb.LeaseGrantRequest{ID: 7, TTL: 100}, &pb.LeaseRevokeRequest{ID: 7},
				&pb.AuthUserGetRequest{Name: "alice"}, &pb.AuthUserListRequest{}, &pb.AuthStatusRequest{}, &pb.CompactionRequest{Revision: 99})
			s.createWatch(&pb.WatchCreateRequest{Key: []byte("a")})
		}
		s.login("alice")
		s.send(put("a", "1"))
		s.token += "x"
		s.send(put("a", "1"))
		s.token = "none"
		s.send(put("a", "1"), &pb.AuthStatusRequest{})
	})
}

// etcd's client logs in by itself, and again when its token is too old.
func TestAuthClient(t *testing.T) {
	compareWithFlags(t, sampled(grpcVariants), fastHashing, authClient)
}

func authClient(s *server) {
	s.createUsers()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	s.clientUser = "root"
	root := s.client()
	s.clientUser = "alice"
	alice := s.client()
	for i, step := range []func() error{
		func() error { _, err := alice.Put(ctx, "a", "1"); return err },
		func() error { _, err := alice.Put(ctx, "b", "1"); return err },
		func() error { _, err := root.RoleGrantPermission(ctx, "writer", "b", "c", 2); return err },
		func() error { _, err := alice.Put(ctx, "b", "1"); return err },
		func() error { _, err := root.UserChangePassword(ctx, "alice", "alice"); return err }, // revokes her token
		func() error { _, err := alice.Put(ctx, "b", "1"); return err },
		func() error { _, err := alice.Get(ctx, "b"); return err },
		func() error { _, err := alice.Compact(ctx, 2); return err },
		func() error { _, err := root.UserDelete(ctx, "alice"); return err },
		func() error { _, err := alice.Get(ctx, "b"); return err },
		func() error { _, err := root.AuthDisable(ctx); return err },
		func() error { _, err := alice.Get(ctx, "b"); return err },
	} {
		s.recordResult(fmt.Sprint("step ", i), nil, step())
	}
}

func TestAuth_UserOfTheCertificate(t *testing.T) {
	compareWithCertificates(t, func(s *server) {
		s.createUsers()
		root := s.token
		alice := func() {
			s.token = ""
			s.send(put("a", "1"), put("b", "1"), get("a", ""), get("a", "c"), get("r", ""), del("a", ""), &pb.TxnRequest{}, &pb.LeaseGrantRequest{ID: 7, TTL: 100}, &pb.PutRequest{Key: []byte("a"), Lease: 7},
				&pb.LeaseTimeToLiveRequest{ID: 7, Keys: true}, &pb.LeaseLeasesRequest{}, &pb.LeaseRevokeRequest{ID: 7})
			s.keepAliveOnce(7)
			s.send(adminRequests()...)
			s.recordErrors(requestsForUsers()...)
			s.createWatch(&pb.WatchCreateRequest{Key: []byte("a")})
			s.createWatch(&pb.WatchCreateRequest{Key: []byte("b")})
		}
		alice()
		s.token = root
		s.send(put("b", "1"), &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"})
		alice()
		s.token = root
		s.send(&pb.AuthUserDeleteRequest{Name: "alice"})
		alice() // the certificate's user no longer exists
		s.expectDifference("client certificate at the gateway", func() {
			s.token = root
			s.send(addUser("alice", "alice"))
			s.transcript = s.transcript[:len(s.transcript)-1] // this step does not differ
			s.post("/v3/auth/user/get", `{"name":"alice"}`)
		})
	})
}
