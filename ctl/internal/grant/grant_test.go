// SPDX-License-Identifier: Apache-2.0

package grant

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
)

func TestAdvice_NamesWhatIsLacking(t *testing.T) {
	alice := User{Name: "alice", RolesKnown: true, Roles: []Role{{"app", []*authpb.Permission{
		{PermType: authpb.Permission_READ, Key: []byte("/app/"), RangeEnd: []byte("/app0")},
		{PermType: authpb.Permission_READWRITE, Key: []byte("/own")},
	}}}}
	tenant := User{Name: "web", Namespace: "t/"}
	get := func(key, end string) *pb.RangeRequest {
		return &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
	}
	put := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
	}
	readFolder := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get("/app/", "/app0")}}
	for _, c := range []struct {
		user    User
		request any
		want    string
	}{
		{alice, get("a b", ""), `user alice may not read the key "a b"; an administrator grants it with: cleatctl role grant-permission app read 'a b'`},
		{alice, get("a", "c"), "app read a c"},
		{alice, get("a", "\x00"), "app read a --from-key"},
		{alice, get("\x00", "\x00"), "app read '' --prefix"},
		{alice, get("-a", "-b"), "grant-permission --prefix -- app read -a"},
		{alice, get("\x1b'", ""), `app read $'\x1b\x27'`},
		{alice, get("/app/a", ""), "try again"},
		{alice, &admin.ListRequest{Prefix: []byte("app/")}, "app read app/ --prefix"},
		{alice, &pb.DeleteRangeRequest{Key: []byte("/app/"), RangeEnd: []byte("/app0")}, "app readwrite /app/ --prefix"},
		{alice, &pb.TxnRequest{Success: []*pb.RequestOp{put("/own"), put("/z")}}, "app write /z"},
		{alice, &pb.TxnRequest{Success: []*pb.RequestOp{put("/app/1f"), readFolder}}, "app readwrite /app/ --prefix"},
		{alice, &pb.PutRequest{Key: []byte("/own"), Lease: 0x1f}, "lease timetolive 000000000000001f --keys, and grants it with cleatctl role grant-permission"},
		{alice, &pb.CompactionRequest{}, "cleatctl user grant-role alice root"},
		{tenant, get("\x00", "\x00"), "ROLE read t/ --prefix"},
		{tenant, &pb.PutRequest{Key: []byte("k")}, "ROLE readwrite t/k"},
		{User{Name: "bob", Unknown: true}, get("k", ""),
			"user add bob --no-password; cleatctl role add bob; cleatctl role grant-permission bob read k; cleatctl user grant-role bob bob"},
	} {
		if got := Advice(c.user, c.request); !strings.HasSuffix(got, c.want) {
			t.Errorf("%v:\n got %s\nwant %s", c.request, got, c.want)
		}
	}
}
