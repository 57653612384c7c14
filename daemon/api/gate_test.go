// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// validRequests has the methods that refuse or ignore an empty request.
var validRequests = map[string]proto.Message{
	"Range":       &pb.RangeRequest{Key: []byte("k"), Serializable: true},
	"RangeStream": &pb.RangeRequest{Key: []byte("k"), Serializable: true},
	"Put":         &pb.PutRequest{Key: []byte("k")},
	"DeleteRange": &pb.DeleteRangeRequest{Key: []byte("k")},
	"MemberAdd":   &pb.MemberAddRequest{PeerURLs: []string{"https://localhost:1"}},
	"Watch":       &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: new(pb.WatchCreateRequest)}},
	"Changes":     &admin.ChangesRequest{Key: []byte("k")},
}

// callEveryMethod sends one request to each method of the API, and returns the errors by
// the methods' names.
func (s *testServer) callEveryMethod(ctx context.Context, conn *grpc.ClientConn) map[string]error {
	results := map[string]error{}
	for _, service := range s.services.describe(s.dispatcher) {
		for _, m := range service.Streams {
			request := validRequests[m.StreamName]
			if request == nil {
				request = new(emptypb.Empty)
			}
			results[m.StreamName] = firstResponse(ctx, conn, "/"+service.ServiceName+"/"+m.StreamName, request)
		}
	}
	return results
}

func firstResponse(ctx context.Context, conn *grpc.ClientConn, method string, request proto.Message) error {
	ctx, cancel := context.WithTimeout(ctx, testprocess.Timeout)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return err
	}
	_ = stream.SendMsg(request) // RecvMsg returns the error
	_ = stream.CloseSend()      // never fails
	return stream.RecvMsg(new(emptypb.Empty))
}

func asUser(c *Config) {
	c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return state.Identity{Name: "alice"}, nil }
}

func TestGate_JoinerServesOnlyStatus(t *testing.T) {
	for _, c := range []struct {
		caller string
		change func(*Config)
		served []string
	}{
		{"a user", asUser, []string{"Status"}},
		{"the administrator", nil, []string{
			"Status", "MemberList", "MemberAdd", "Defragment", "Report",
		}},
	} {
		s := startServer(t, c.change)
		s.setFaults(nodeFaults{catchingUp: true, sync: raft.ErrNoLeader, propose: raft.ErrNoLeader})
		for method, err := range s.callEveryMethod(t.Context(), s.dial(t)) {
			if (err == nil) != slices.Contains(c.served, method) {
				t.Errorf("%s by %s: %v", method, c.caller, err)
			}
		}
		wantStatus(t, "a serializable read", firstResponse(t.Context(), s.dial(t), pb.KV_Range_FullMethodName, validRequests["Range"]), errCatchingUp)
	}
}

func TestGate_RefusalHasAReason(t *testing.T) {
	s := startServer(t, asUser)
	s.setFaults(nodeFaults{catchingUp: true, sync: raft.ErrNoLeader, propose: raft.ErrNoLeader})
	err := firstResponse(t.Context(), s.dial(t), pb.KV_Range_FullMethodName, validRequests["Range"])
	if got := reason.Attached(err); got != reason.NotServing {
		t.Errorf("%v has the reason %q", err, got)
	}
}

// etcd's JSON errors have only a code and a message.
func TestGateway_LeavesOutReasons(t *testing.T) {
	s := startServer(t, asUser)
	s.apply(t, state.AwaitSourceCommand(true))
	refusal := fmt.Sprintf(`{"code":14,"message":%q}`, status.Convert(errAwaitsSource).Message())
	for path, want := range map[string]string{"/v3/kv/range": refusal, "/v3/watch": `{"error":` + refusal + `}`} {
		if _, body := s.post(t, path, `{"key":"aw=="}`); compacted(t, body) != compacted(t, want) {
			t.Errorf("%s: got %s, want %s", path, body, want)
		}
	}
}

func TestGate_WithheldDataLeavesStatusAndLiveness(t *testing.T) {
	for _, c := range []struct {
		caller string
		change func(*Config)
		open   []string
	}{
		{"a user", asUser, []string{"Status"}},
		{"the administrator", func(*Config) {}, []string{"Status", "MemberList", "Alarm"}},
	} {
		s := startServer(t, c.change)
		s.apply(t, state.AwaitSourceCommand(true))
		for method, err := range s.callEveryMethod(t.Context(), s.dial(t)) {
			want := errAwaitsSource
			if slices.Contains(c.open, method) {
				want = nil
			}
			wantStatus(t, fmt.Sprint(method, " by ", c.caller), err, want)
		}
		for path, want := range map[string]int{
			"/livez": http.StatusOK, "/health?serializable=true": http.StatusOK,
			"/health": http.StatusServiceUnavailable, "/readyz": http.StatusServiceUnavailable,
		} {
			if code, body := s.get(t, path); code != want {
				t.Errorf("%s: %d %s", path, code, body)
			}
		}
		if code, body := s.post(t, "/v3/kv/range", `{"key":"aw=="}`); !strings.Contains(body, "is a second site") {
			t.Errorf("the gateway: %d %s", code, body)
		}
	}
}

func TestGate_WithheldDataStopsARunningWatch(t *testing.T) {
	s := startServer(t, asUser)
	watch, err := pb.NewWatchClient(s.dial(t)).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	if err := watch.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		t.Fatal(err)
	}
	wantStatus(t, "the creation", errorOf(watch.Recv()), nil)
	s.apply(t, state.AwaitSourceCommand(true))
	s.apply(t, state.PutCommand(state.Identity{Root: true}, &pb.PutRequest{Key: []byte("k")}))
	wantStatus(t, "the event", errorOf(watch.Recv()), errAwaitsSource)
}

func TestGate_SecondSiteServesNoClientDuringItsFirstLoad(t *testing.T) {
	s := startServer(t, asUser)
	s.apply(t, state.FollowCommand(7))
	read := func() error {
		return firstResponse(t.Context(), s.dial(t), pb.KV_Range_FullMethodName, validRequests["Range"])
	}
	wantStatus(t, "a read during the load", read(), errLoading)
	wantStatus(t, "the administrator", s.replica.withheld(true), nil)
	s.apply(t, state.TakeOverCommand())
	wantStatus(t, "a read after a take-over", read(), nil)
}

func TestGate_OldFormatRefusesOnlyWrites(t *testing.T) {
	s := startEmptyServer(t, kv.Options{}, nil)
	s.raiseFormat(t, state.MinFormat-1)
	conn := s.dial(t)
	wantStatus(t, "a put", putKey(t.Context(), conn, "k"), errOldFormat)
	grant := &pb.LeaseGrantRequest{TTL: 60}
	wantStatus(t, "a grant", errorOf(pb.NewLeaseClient(conn).LeaseGrant(t.Context(), grant)), errOldFormat)
	renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
	wantStatus(t, "a renewal", errorOf(renewals.Recv()), errOldFormat)
	wantStatus(t, "a read", firstResponse(t.Context(), conn, pb.KV_Range_FullMethodName, validRequests["Range"]), nil)

	s.raiseFormat(t, state.MinFormat)
	wantStatus(t, "a put after the migration", putKey(t.Context(), conn, "k"), nil)
}

func TestGate_WriteWaitsAtAMemberThatHasMissedTheMigration(t *testing.T) {
	s := startEmptyServer(t, kv.Options{}, nil)
	s.node.fail(nodeFaults{hold: func(context.Context) error {
		s.node.commit(state.MemberSetCommand(state.Identity{Root: true}, state.Member{ID: 42, Format: state.Format}))
		s.node.commit(state.FormatCommand(state.Format))
		return nil
	}})
	wantStatus(t, "a put", putKey(t.Context(), s.dial(t), "k"), nil)
}
