// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

func TestRefusal_FormerRulesExcuseNoChangeOfKeys(t *testing.T) {
	w := New(Config{})
	for _, r := range []proto.Message{
		addUser(root), &pb.AuthUserGrantRoleRequest{User: root, Role: root}, addUser("alice"), new(pb.AuthEnableRequest),
		&pb.AuthUserGrantRoleRequest{User: "alice", Role: root},
	} {
		if _, err := w.execute(caller{local: true}, r, 1); err != nil {
			t.Fatal(err)
		}
	}
	put, c := &pb.PutRequest{Key: []byte("a")}, &client{w: w}
	for _, test := range []struct {
		name    string
		request proto.Message
		from    int
		err     error
		excused bool
	}{
		{"a put after the grant", put, w.newest(), rpctypes.ErrGRPCPermissionDenied, false},
		{"a put after the last change", put, w.newest(), rpctypes.ErrGRPCAuthOldRevision, false},
		{"a put during the grant", put, w.newest() - 1, rpctypes.ErrGRPCPermissionDenied, true},
		{"a compaction at a member that lags", new(pb.CompactionRequest), w.newest(), rpctypes.ErrGRPCPermissionDenied, true},
	} {
		k := &call{user: "alice", request: test.request, from: test.from}
		if problem := c.explainRefusalLocked(k, new(equalWrites), test.err); (problem == "") != test.excused {
			t.Errorf("%s: the problem is %q, want excused %t", test.name, problem, test.excused)
		}
	}
}
