// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// setFaults is fail for a member that has just started, and may be replaying.
func (s *testServer) setFaults(f nodeFaults) {
	s.node.fail(f)
	s.replica.replayed.Store(false)
}

func errorOf[R any](_ R, err error) error { return err }

// adminRequests returns requests that only the member that gets them authorizes.
func adminRequests(ctx context.Context, conn *grpc.ClientConn) map[string]func() error {
	c, m, urls := pb.NewClusterClient(conn), pb.NewMaintenanceClient(conn), []string{"https://localhost:1"}
	return map[string]func() error{
		"MemberAdd":     func() error { return errorOf(c.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: urls})) },
		"MemberRemove":  func() error { return errorOf(c.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: 7})) },
		"MemberUpdate":  func() error { return errorOf(c.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: 7, PeerURLs: urls})) },
		"MemberPromote": func() error { return errorOf(c.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: 7})) },
		"MoveLeader":    func() error { return errorOf(m.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: 42})) },
		"Hash":          func() error { return errorOf(m.Hash(ctx, &pb.HashRequest{})) },
		"HashKV":        func() error { return errorOf(m.HashKV(ctx, &pb.HashKVRequest{})) },
		"Snapshot": func() error {
			stream, err := m.Snapshot(ctx, &pb.SnapshotRequest{})
			if err != nil {
				return err
			}
			return errorOf(stream.Recv())
		},
	}
}

// A member that only lags may use its own rules for its own data, but not for the
// cluster's membership.
func TestReplay_AuthorizesWithTheRulesThatFollowIt(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, root := s.dial(t), state.Identity{Root: true}
	catchUp := func(context.Context) error {
		s.node.fail(nodeFaults{})
		s.apply(t, state.AuthCommand(root, &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "root"}))
		return nil
	}
	for name, request := range adminRequests(withToken(t.Context(), logIn(t, conn, "alice")), conn) {
		for _, replaying := range []bool{true, false} {
			if !replaying && !strings.HasPrefix(name, "Member") {
				continue
			}
			s.node.fail(nodeFaults{})
			s.apply(t, state.AuthCommand(root, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"}))
			s.setFaults(nodeFaults{replaying: replaying, hold: catchUp})
			wantStatus(t, fmt.Sprint(name, ", replaying: ", replaying), request(), rpctypes.ErrGRPCPermissionDenied)
		}
	}
}

func TestReplay_IdentifiesAfterAuthenticationIsEnabledAgain(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, root := s.dial(t), state.Identity{Root: true}
	s.apply(t, state.AuthCommand(root, &pb.AuthDisableRequest{}))
	s.setFaults(nodeFaults{replaying: true, hold: func(context.Context) error {
		s.node.fail(nodeFaults{})
		s.apply(t, state.AuthCommand(root, &pb.AuthEnableRequest{}))
		return nil
	}})
	wantStatus(t, "put", putKey(withToken(t.Context(), "x.1"), conn, "a"), rpctypes.ErrGRPCInvalidAuthToken)
}

func TestReplay_WithoutAQuorumServesOnlyStatusAndLiveness(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn := s.dial(t)
	user := withToken(t.Context(), logIn(t, conn, "root"))
	s.setFaults(nodeFaults{replaying: true, leaderOff: true, sync: raft.ErrNoLeader})

	for _, ctx := range []context.Context{t.Context(), user} {
		if r, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}); err != nil || !strings.Contains(fmt.Sprint(r.Errors), status.Convert(errReplaying).Message()) {
			t.Errorf("Status: %v, %v", r, err)
		}
		wantStatus(t, "LeaseLeases", errorOf(pb.NewLeaseClient(conn).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})), errReplaying)
	}
	wantStatus(t, "MemberList", errorOf(pb.NewClusterClient(conn).MemberList(user, &pb.MemberListRequest{})), errReplaying)
	wantStatus(t, "Snapshot", adminRequests(user, conn)["Snapshot"](), errReplaying)
	for path, want := range map[string]int{
		"/livez": http.StatusOK, "/health?serializable=true": http.StatusOK,
		"/health": http.StatusServiceUnavailable, "/readyz/serializable_read": http.StatusServiceUnavailable,
	} {
		if code, body := s.get(t, path); code != want {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}
}
