// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

func linearizably(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, admin.LinearizableKey, "true")
}

func TestSnapshot_NeedsAQuorumOnlyIfItIsLinearizable(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn := s.dial(t)
	root := withToken(t.Context(), logIn(t, conn, "root"))
	withQuorum := adminRequests(linearizably(root), conn)["Snapshot"]()
	s.setFaults(nodeFaults{leaderOff: true, sync: raft.ErrNoLeader})

	wantStatus(t, "etcd's request", adminRequests(root, conn)["Snapshot"](), withQuorum)
	err := adminRequests(linearizably(root), conn)["Snapshot"]()
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "--consistency s") {
		t.Errorf("a linearizable request: %v", err)
	}
}

// The old rules of a member that lags must not reveal the data that it has yet to receive.
func TestSnapshot_IsAuthorizedAfterItsRead(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, root := s.dial(t), state.Identity{Root: true}
	s.apply(t, state.AuthCommand(root, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"}))
	alice := withToken(t.Context(), logIn(t, conn, "alice"))
	s.setFaults(nodeFaults{hold: func(context.Context) error {
		s.node.fail(nodeFaults{})
		s.apply(t, state.AuthCommand(root, &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "root"}))
		return nil
	}})
	wantStatus(t, "snapshot", adminRequests(linearizably(alice), conn)["Snapshot"](), rpctypes.ErrGRPCPermissionDenied)
}
