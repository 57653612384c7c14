// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"testing"
	"weak"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// changeRules applies changes of users and roles as if another member had
// proposed them.
func (s *testServer) changeRules(t testing.TB, changes ...proto.Message) {
	t.Helper()
	for _, r := range changes {
		s.apply(t, state.AuthCommand(state.Identity{Root: true}, r))
	}
}

func (s *testServer) putAsRoot(t testing.TB, key, value string) {
	t.Helper()
	s.apply(t, state.PutCommand(state.Identity{Root: true}, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}))
}

func (s *testServer) asAlice(t testing.TB) context.Context {
	t.Helper()
	return withToken(t.Context(), logIn(t, s.dial(t), "alice"))
}

func (s *testServer) watchAs(t testing.TB, ctx context.Context) *testWatch {
	t.Helper()
	stream, err := pb.NewWatchClient(s.dial(t)).Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return &testWatch{t: t, stream: stream}
}

func (w *testWatch) wantDenied(id int64) {
	w.t.Helper()
	r := w.receive()
	if r.WatchId != id || r.Created || !r.Canceled || len(r.Events) > 0 || r.CancelReason != rpctypes.ErrGRPCPermissionDenied.Error() {
		w.t.Fatalf("got %v, want watcher %d to be denied", r, id)
	}
}

func (s *testServer) awaitPermits(t testing.TB, users int) {
	t.Helper()
	eventually(t, func() error {
		s.authorizer.permits.mu.Lock()
		defer s.authorizer.permits.mu.Unlock()
		if n := len(s.authorizer.permits.byUser); n != users {
			return fmt.Errorf("%d users have permits, want %d", n, users)
		}
		return nil
	})
}

func grantWriter(kind authpb.Permission_Type, key, end string) proto.Message {
	return &pb.AuthRoleGrantPermissionRequest{Name: "writer", Perm: &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)}}
}

var (
	revokeWriter = &pb.AuthRoleRevokePermissionRequest{Role: "writer", Key: []byte("a"), RangeEnd: []byte("b")}
	// harmlessChanges leave alice her permissions, but not her token.
	harmlessChanges = []proto.Message{
		&pb.AuthRoleAddRequest{Name: "other"}, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "other"},
		&pb.AuthRoleDeleteRequest{Role: "other"}, &pb.AuthUserChangePasswordRequest{Name: "alice", HashedPassword: "eA=="},
		&pb.AuthDisableRequest{}, &pb.AuthEnableRequest{},
	}
)

func TestPermit_WatcherGetsNoEventAfterItsRevocation(t *testing.T) {
	for name, change := range map[string]proto.Message{
		"the permission is revoked": revokeWriter,
		"only writing is left":      grantWriter(authpb.Permission_WRITE, "a", "b"),
		"the role is revoked":       &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "writer"},
		"the role is deleted":       &pb.AuthRoleDeleteRequest{Role: "writer"},
		"the user is deleted":       &pb.AuthUserDeleteRequest{Name: "alice"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServer(t, nil)
			s.enableAuth(t)
			w := s.watchAs(t, s.asAlice(t))
			id := w.create(key("a")).WatchId
			s.changeRules(t, change)
			s.putAsRoot(t, "a", "secret")
			w.wantDenied(id)
			s.awaitPermits(t, 0)
		})
	}
}

func TestPermit_StaysRevokedWhenTheUserIsAddedAgain(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	w := s.watchAs(t, s.asAlice(t))
	id := w.create(key("a")).WatchId
	s.changeRules(t, &pb.AuthUserDeleteRequest{Name: "alice"}, &pb.AuthUserAddRequest{Name: "alice"}, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "writer"})
	s.putAsRoot(t, "a", "secret")
	w.wantDenied(id)
}

func TestPermit_KeepsNoOldRules(t *testing.T) {
	s := startServer(t, nil)
	s.changeRules(t, &pb.AuthRoleAddRequest{Name: "first"})
	old := weak.Make(s.config.Machine.Rules())
	s.changeRules(t, &pb.AuthRoleAddRequest{Name: "second"})
	runtime.GC()
	if old.Value() != nil {
		t.Error("the replaced rules are still in memory")
	}
}

func TestPermit_IdleWatcherIsCanceledAndOthersContinue(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	s.changeRules(t, grantWriter(authpb.Permission_READ, "k", ""))
	w := s.watchAs(t, s.asAlice(t))
	lost, kept := w.create(key("a")).WatchId, w.create(key("k")).WatchId
	s.changeRules(t, revokeWriter)
	w.wantDenied(lost)
	for _, change := range harmlessChanges {
		s.changeRules(t, change)
		s.putAsRoot(t, "a", "secret")
		s.putAsRoot(t, "k", "v")
		w.want(kept, "PUT k=v")
	}
	w.stop(kept)
	s.awaitPermits(t, 0)
}

func TestPermit_EnablingAuthenticationCancelsWatchersWithoutPermission(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return state.Identity{Name: "alice"}, nil }
	})
	w := s.watchStream(t)
	kept, lost := w.create(key("a")).WatchId, w.create(key("b")).WatchId
	s.enableAuth(t)
	s.putAsRoot(t, "b", "secret")
	w.wantDenied(lost)
	s.putAsRoot(t, "a", "v")
	w.want(kept, "PUT a=v")
}

func TestPermit_WebsocketWatcherIsCanceled(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, _, err := open(t, s.dialer(), "ws://cleat/v3/watch", http.Header{"Authorization": {logIn(t, s.dial(t), "alice")}})
	if err != nil {
		t.Fatal(err)
	}
	sendText(t, conn, `{"create_request":{"key":"YQ=="}}`)
	expectMessage(t, conn, `"created":true`)
	s.changeRules(t, revokeWriter)
	s.putAsRoot(t, "a", "secret")
	expectMessage(t, conn, `"cancel_reason":"rpcerror:code=PermissionDenied`)
}

func TestPermit_ObserverOutlivesItsTokenButNotItsPermission(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	s.putAsRoot(t, "a/1", "first")
	s.putAsRoot(t, "a/2", "second")
	leaders, err := recipe.NewElectionClient(s.dial(t)).Observe(s.asAlice(t), &recipe.LeaderRequest{Name: []byte("a")})
	if err != nil {
		t.Fatal(err)
	}
	want := func(value, message string) {
		t.Helper()
		if r, err := leaders.Recv(); string(r.GetKv().GetValue()) != value || status.Convert(err).Message() != message {
			t.Fatalf("got %v, %v; want %q, %q", r, err, value, message)
		}
	}
	want("first", "")
	s.changeRules(t, harmlessChanges...)
	s.apply(t, state.DeleteRangeCommand(state.Identity{Root: true}, &pb.DeleteRangeRequest{Key: []byte("a/1")}))
	want("second", "")
	s.changeRules(t, revokeWriter)
	s.putAsRoot(t, "a/2", "secret")
	want("", "etcdserver: permission denied")
}

func TestPermit_ContendersOutliveTheirTokenButNotTheirPermission(t *testing.T) {
	contend := func(t *testing.T) (s *testServer, lock, campaign <-chan error) {
		s = startServer(t, nil)
		s.enableAuth(t)
		s.putAsRoot(t, "al/0", "holder")
		s.putAsRoot(t, "ae/0", "leader")
		conn, alice := s.dial(t), s.asAlice(t)
		lock = inBackground(func() (*recipe.LockResponse, error) {
			return recipe.NewLockClient(conn).Lock(alice, &recipe.LockRequest{Name: []byte("al")})
		})
		campaign = inBackground(func() (*recipe.CampaignResponse, error) {
			return recipe.NewElectionClient(conn).Campaign(alice, &recipe.CampaignRequest{Name: []byte("ae")})
		})
		eventually(t, func() error {
			s.authorizer.permits.mu.Lock()
			defer s.authorizer.permits.mu.Unlock()
			if len(s.authorizer.permits.byUser["alice"]) < 2 {
				return errors.New("the contenders do not wait yet")
			}
			return nil
		})
		return s, lock, campaign
	}
	t.Run("token", func(t *testing.T) {
		s, lock, campaign := contend(t)
		s.changeRules(t, harmlessChanges...)
		for _, holder := range []string{"al/0", "ae/0"} {
			s.apply(t, state.DeleteRangeCommand(state.Identity{Root: true}, &pb.DeleteRangeRequest{Key: []byte(holder)}))
		}
		if err := errors.Join(<-lock, <-campaign); err != nil {
			t.Error(err)
		}
	})
	t.Run("permission", func(t *testing.T) {
		s, lock, campaign := contend(t)
		s.changeRules(t, grantWriter(authpb.Permission_READ, "a", "b"))
		for _, err := range []error{<-lock, <-campaign} {
			if status.Convert(err).Message() != "etcdserver: permission denied" {
				t.Errorf("got %v", err)
			}
		}
		if left, err := s.store.Range(kv.Range{Key: []byte("a"), End: []byte("b")}, kv.ReadOptions{}); err != nil || left.Count != 2 {
			t.Errorf("%d keys are left, want the two holders: %v", left.Count, err)
		}
	})
}
