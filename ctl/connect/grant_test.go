// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"regexp"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
)

var alice = deniedUser{Name: "alice", Permissions: []*authpb.Permission{
	{PermType: authpb.Permission_READ, Key: []byte("/app/"), RangeEnd: []byte("/app0")},
	{PermType: authpb.Permission_READWRITE, Key: []byte("/own")},
}}

func get(key, end string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func put(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func read(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get(key, end)}}
}

func txn(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }

var roleName = regexp.MustCompile(`\w+-[0-9a-f]{6}`)

func TestAdvice_GrantsOnlyWhatIsLacking(t *testing.T) {
	tenant := deniedUser{Name: "web", Namespace: "t/"}
	for _, c := range []struct {
		user    deniedUser
		request any
		folder  string
		want    []string
	}{
		{alice, get("a b", ""), "", []string{"R read 'a b'"}},
		{alice, get("a", "c"), "", []string{"R read a c"}},
		{alice, get("a", "\x00"), "", []string{"--from-key R read a"}},
		{alice, get("\x00", "\x00"), "", []string{"--prefix R read ''"}},
		{alice, get("-a", "-b"), "", []string{"--prefix -- R read -a"}},
		{alice, get("\x1b'", ""), "", []string{`R read $'\x1b\x27'`}},
		{alice, &admin.ListRequest{Prefix: []byte("app/")}, "", []string{"--prefix R read app/"}},
		{alice, &pb.DeleteRangeRequest{Key: []byte("/app/"), RangeEnd: []byte("/app0")}, "", []string{"--prefix R write /app/"}},
		{alice, txn(put("/own"), put("/z"), read("/z", "")), "", []string{"R readwrite /z"}},
		{alice, txn(put("/app/x"), read("/app/", "/app0")), "", []string{"R write /app/x"}},
		{alice, txn(put("/own"), read("/", "0")), "", []string{"--prefix R read /"}},
		{alice, txn(put("/app/1"), put("/app/2"), put("/z")), "/app/", []string{"--prefix R write /app/", "R write /z"}},
		{alice, txn(put("/own"), read("/z", "")), "/", []string{"--prefix R read /"}},
		{tenant, get("\x00", "\x00"), "", []string{"--prefix R read t/"}},
		{tenant, txn(put("k")), "", []string{"R write t/k"}},
		{tenant, txn(read("e/1f", ""), put("e/1f")), "e/", []string{"--prefix R readwrite t/e/"}},
	} {
		want := "cleatctl role add R && "
		for _, grant := range c.want {
			want += "cleatctl role grant-permission " + grant + " && "
		}
		want += "cleatctl user grant-role " + c.user.Name + " R"
		_, got, _ := strings.Cut(grantAdvice(c.user, c.request, c.folder), ", or with: ")
		got = roleName.ReplaceAllString(got, "R")
		if got != want {
			t.Errorf("%v:\n got %s\nwant %s", c.request, got, want)
		}
	}
}

func TestAdvice_NamesTheCause(t *testing.T) {
	for _, c := range []struct {
		user    deniedUser
		request any
		suffix  string
	}{
		{alice, get("/app/a", ""), "try again"},
		{alice, get("a\x00b", ""), `user alice may not read the key "a\x00b"`},
		{alice, &pb.PutRequest{Key: []byte("/own"), Lease: 0x1f}, "000000000000001f --keys, and grants it with cleatctl role grant-permission"},
		{alice, &pb.LeaseLeasesRequest{}, "which listing the leases needs"},
		{alice, &pb.StatusRequest{}, "shows what it has"},
		{alice, &pb.CompactionRequest{}, "with: cleatctl user grant-role alice root"},
		{deniedUser{}, txn(read("a", ""), put("b")), `may not read the key "a", or write the key "b"`},
		{deniedUser{Name: "-b", Unknown: true}, &pb.CompactionRequest{}, "user add --no-password -- -b && cleatctl user grant-role -- -b root"},
	} {
		if got := grantAdvice(c.user, c.request, ""); !strings.HasSuffix(got, c.suffix) {
			t.Errorf("%v:\n got %s\nwant %s", c.request, got, c.suffix)
		}
	}
}

func TestAdvice_WarnsOfAPrefixThatExceedsItsFolder(t *testing.T) {
	for end, key := range map[string]string{"/shoq": "/shop", "/shop0": "/shop/"} {
		advice := grantAdvice(alice, get(key, end), "")
		if warns := strings.Contains(advice, "also covers"); warns != (key == "/shop") {
			t.Errorf("%s: %s", key, advice)
		}
	}
}
