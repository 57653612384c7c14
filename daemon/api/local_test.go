// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// localServer has authentication on, and gives new connections the identity that the test names.
type localServer struct {
	*testServer
	identity atomic.Pointer[state.Identity] // nil: refused
}

func startLocalServer(t *testing.T, user string) *localServer {
	t.Helper()
	s := new(localServer)
	s.identity.Store(&state.Identity{Root: true})
	s.testServer = startServer(t, func(c *Config) {
		c.RegisterAdmin = LogAdministration(c.Logger, func(r grpc.ServiceRegistrar) { r.RegisterService(&adminService, nil) })
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) {
			if id := s.identity.Load(); id != nil {
				return *id, nil
			}
			return state.Identity{}, errors.New("no rule")
		}
	})
	s.enableAuth(t)
	s.identity.Store(&state.Identity{Name: user, Local: true})
	return s
}

func TestLocal_GetsNothingWhileAuthenticationIsOff(t *testing.T) {
	s := startLocalServer(t, "alice")
	conn, ctx := s.dial(t), t.Context()
	wantStatus(t, "her key", putKey(ctx, conn, "a"), nil)
	wantStatus(t, "another key", putKey(ctx, conn, "b"), rpctypes.ErrGRPCPermissionDenied)
	w := s.watchStream(t)
	w.create(key("a"))
	renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
	wantStatus(t, "a stream of renewals", errors.Join(err, renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1})), nil)
	_, err = renewals.Recv()
	wantStatus(t, "the first renewal", err, nil)

	s.changeRules(t, new(pb.AuthDisableRequest))
	_, err = w.stream.Recv() // without an event
	wantStatus(t, "an open watch", err, errRuleSuspended)
	wantStatus(t, "sending a renewal", renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}), nil)
	_, err = renewals.Recv()
	wantStatus(t, "an open stream of renewals", err, rpctypes.ErrGRPCPermissionDenied)
	wantStatus(t, "a put", putKey(ctx, conn, "a"), errRuleSuspended)
	_, err = pb.NewKVClient(s.dial(t)).Range(ctx, &pb.RangeRequest{Key: []byte("b"), Serializable: true})
	wantStatus(t, "a read on a new connection", err, errRuleSuspended)
	if code, body := s.post(t, "/v3/kv/range", `{"key":"Yg=="}`); code != http.StatusForbidden {
		t.Errorf("a read as JSON: %d %s", code, body)
	}
	for _, path := range []string{"/metrics", "/health"} {
		if code, body := s.get(t, path); code != http.StatusServiceUnavailable {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}

	s.node.fail(nodeFaults{replaying: true})
	wantStatus(t, "before the replay", putKey(ctx, conn, "a"), errReplaying)
	s.node.fail(nodeFaults{})
	s.changeRules(t, new(pb.AuthEnableRequest))
	wantStatus(t, "with authentication again", putKey(ctx, conn, "a"), nil)
}

// A member that lags sees the same order: it proposes before it learns of the change.
func TestLocal_WriteInFlightIsRefusedIfAuthenticationGoesOffFirst(t *testing.T) {
	for name, token := range map[string]bool{"by its rule": false, "with a token": true} {
		s := startLocalServer(t, "alice")
		ctx := t.Context()
		if token {
			ctx = s.asAlice(t)
		}
		s.node.fail(nodeFaults{onPropose: func([]byte) {
			s.node.commit(state.AuthCommand(state.Identity{Root: true}, new(pb.AuthDisableRequest)))
		}})
		before := s.store.Revision()
		if err := putKey(ctx, s.dial(t), "b"); status.Code(err) != codes.PermissionDenied || s.store.Revision() != before {
			t.Errorf("%s: %v, and the revision went from %d to %d", name, err, before, s.store.Revision())
		}
	}
}

func TestLocal_StateRefusesReadsWhileAuthenticationIsOff(t *testing.T) {
	s := startServer(t, nil)
	rules, local := s.config.Machine.Rules(), auth.Caller{Name: "root", Revision: 1, Local: true}
	for name, err := range map[string]error{
		"read": rules.CheckRead(local, []byte("a"), nil), "admin": rules.CheckAdmin(local),
		"user": rules.CheckAuthenticated(local), "watch": s.config.Machine.MayWatch(state.Identity(local), []byte("a"), nil),
	} {
		if !errors.Is(err, auth.ErrDenied) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestLocal_WaitsForTheReplayOfItsPermissions(t *testing.T) {
	s := startLocalServer(t, "alice")
	s.replica.replayed.Store(false)
	s.node.fail(nodeFaults{replaying: true, sync: context.DeadlineExceeded})
	_, err := pb.NewKVClient(s.dial(t)).Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), Serializable: true})
	wantStatus(t, "a read", err, errReplaying)
}

func TestLocal_UserRootDoesNotAdminister(t *testing.T) {
	s := startLocalServer(t, "root")
	conn := s.dial(t)
	wantStatus(t, "any key", putKey(t.Context(), conn, "z"), rpctypes.ErrGRPCPermissionDenied)
	_, err := pb.NewAuthClient(conn).AuthDisable(t.Context(), new(pb.AuthDisableRequest))
	wantStatus(t, "disabling authentication", err, rpctypes.ErrGRPCPermissionDenied)
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true}, "/test.Admin/Do")
	if err == nil {
		err = stream.RecvMsg(new(pb.PutResponse))
	}
	wantStatus(t, "the admin API, before its request is sent", err, admission.ErrRootOnly)
	for _, path := range []string{"/debug/vars", "/debug/pprof/", "/debug/pprof/cmdline"} {
		if code, body := s.get(t, path); code != http.StatusForbidden {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}
}

func TestLocal_SupersededMemberServesOnlyItsAdministrator(t *testing.T) {
	s := startLocalServer(t, "alice")
	s.SetStanding(Superseded)
	wantStatus(t, "a local caller", putKey(t.Context(), s.dial(t), "a"), standingErrors[Superseded])
}

func TestLocal_ChangeOfItsRuleClosesItsConnections(t *testing.T) {
	s := startLocalServer(t, "alice")
	for name, next := range map[string]*state.Identity{"removed": nil, "replaced": {Name: "root", Local: true}} {
		s.identity.Store(&state.Identity{Name: "alice", Local: true})
		w := s.watchStream(t)
		id := w.create(key("a")).WatchId
		s.RecheckLocal()
		s.putAsRoot(t, "a", "v")
		w.want(id, "PUT a=v")
		s.identity.Store(next)
		s.RecheckLocal()
		s.putAsRoot(t, "a", "secret")
		if r, err := w.stream.Recv(); status.Code(err) != codes.Unavailable {
			t.Errorf("%s: %v, %v", name, r, err)
		}
	}
}

func TestLocal_SilentAndRefusedConnectionsAreLimited(t *testing.T) {
	for name, id := range map[string]*state.Identity{"refused": nil, "silent": {Name: "alice", Local: true}} {
		t.Run(name, func(t *testing.T) {
			s := startLocalServer(t, "alice")
			s.identity.Store(id)
			const beyond = 2 * accept.MaxIdle // together, more than the listener has slots for
			closed := make(chan error, accept.MaxIdle+beyond)
			for range cap(closed) {
				c, err := net.Dial("unix", s.socket)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_ = c.SetReadDeadline(time.Now().Add(testprocess.Timeout)) // if this fails, so does the read
				go func() {
					_, err := c.Read(make([]byte, 1))
					closed <- err
				}()
			}
			for range beyond {
				if err := <-closed; !errors.Is(err, io.EOF) {
					t.Fatal(err)
				}
			}
			s.identity.Store(&state.Identity{Root: true})
			wantStatus(t, "the administrator", putKey(t.Context(), s.dial(t), "z"), nil)
			if n := strings.Count(s.logs.String(), "caller refused"); n > 2 {
				t.Errorf("%d refusals are in the log", n)
			}
		})
	}
}
