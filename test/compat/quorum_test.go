// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// minority is a member without the other two. Its requests run at the same time,
// because many of them time out.
type minority struct {
	*server
	pending []pendingRequest
}

// pendingRequest is a step whose outcome is not yet known.
type pendingRequest struct {
	step, exception string
	response        chan string
}

// TestNoQuorum pauses two of three members, sends requests to the third, which is the
// leader or a follower, and resumes the others.
func TestNoQuorum(t *testing.T) {
	t.Parallel()
	cs := startClusters(t)
	for _, at := range memberRoles {
		t.Run("the remaining member is a "+at.name, func(t *testing.T) {
			var remaining [2]*minority
			var watches [2]map[string]*watchStream
			for i, c := range []*cluster{cs.etcd, cs.cleat} {
				leader := c.leader()
				remaining[i] = &minority{server: c.connect(t, at.pick(leader), at.listener)}
				remaining[i].send(put("a", "1"), &pb.LeaseGrantRequest{ID: 7, TTL: 1000})
				watches[i] = remaining[i].openWatches()
				for _, m := range c.members {
					if m != c.members[at.pick(leader)] {
						c.pause(m)
					}
				}
			}
			for i := range remaining {
				remaining[i].awaitNoLeader()
				remaining[i].startAll()
			}
			for i, c := range []*cluster{cs.etcd, cs.cleat} {
				remaining[i].recordAll()
				remaining[i].recordStreamEnd(watches[i]["has leader"])
				for _, m := range c.members {
					if m.down {
						c.resume(m)
					}
				}
				c.leader()
				remaining[i].send(put("a", "2"), allKeys())
				remaining[i].keepAliveOnce(7)
				watches[i]["plain"].awaitRevision(0, 3)
				watches[i]["plain"].finish()
				remaining[i].transcript = append(remaining[i].transcript, c.reset(t)...)
			}
			compareTranscripts(t, remaining[1].transcript, remaining[0].transcript)
		})
	}
}

// openWatches opens one stream that requires a leader and one that does not.
func (m *minority) openWatches() map[string]*watchStream {
	m.Helper()
	all := map[string]*watchStream{}
	for _, name := range []string{"has leader", "plain"} {
		ctx, cancel := context.WithTimeout(m.Context(), 2*timeout)
		m.Cleanup(cancel)
		if name == "has leader" {
			ctx = requireLeader(ctx)
		}
		stream, err := pb.NewWatchClient(m.conn).Watch(ctx)
		if err != nil {
			m.Fatal(err)
		}
		all[name] = &watchStream{server: m.server, stream: stream, received: make(map[int64][]string), revisions: make(map[int64]int64)}
		all[name].watch("a", "", 0)
	}
	return all
}

func requireLeader(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
}

// recordStreamEnd records the error with which the server ends a stream.
func (m *minority) recordStreamEnd(w *watchStream) {
	m.Helper()
	for {
		response, err := w.stream.Recv()
		if err != nil {
			m.record("end of a watch that requires a leader", errorText(err))
			return
		}
		m.record("response of a watch that requires a leader", outcome(nil, response, nil))
	}
}

func (m *minority) awaitNoLeader() {
	m.Helper()
	testprocess.Eventually(m, m.name+" notices the loss of the leader", func() error {
		r, err := pb.NewMaintenanceClient(m.conn).Status(m.Context(), &pb.StatusRequest{})
		if err == nil && r.Leader != 0 {
			err = fmt.Errorf("%x leads", r.Leader)
		}
		if err == nil {
			m.record("errors in the status", fmt.Sprint(r.Errors))
		}
		return err
	})
}

// start sends a request in the background.
func (m *minority) start(step, exception string, act func(ctx context.Context) (proto.Message, error)) {
	m.startWithin(timeout, step, exception, act)
}

func (m *minority) startWithin(limit time.Duration, step, exception string, act func(ctx context.Context) (proto.Message, error)) {
	q := pendingRequest{step, exception, make(chan string, 1)}
	m.pending = append(m.pending, q)
	ctx, cancel := context.WithTimeout(m.Context(), limit)
	go func() {
		defer cancel()
		response, err := act(ctx)
		text := outcome(nil, response, err)
		if ctx.Err() != nil || limit < timeout && status.Code(err) == codes.DeadlineExceeded {
			text = "no answer within the caller's deadline"
		}
		q.response <- text
	}()
}

// recordAll records the outcomes in the order of the requests.
func (m *minority) recordAll() {
	for _, q := range m.pending {
		m.record(q.step, <-q.response)
		m.transcript[len(m.transcript)-1].exception = q.exception
	}
	m.pending = nil
}

// leaderlessWrites is a name in exceptions.
const leaderlessWrites = "write without a leader"

// startAll sends requests of every kind, first those with the same outcome for both
// servers.
func (m *minority) startAll() {
	serializable := get("a", "")
	serializable.Serializable = true
	url := []string{closedURL(m, "127.0.0.1", 1)}
	asked := map[string][]proto.Message{"": {
		serializable, get("a", ""), put("", ""), txnThen(op(serializable)), txnThen(opGet("a", "")), streamRequest{get("a", "")},
		&pb.LeaseTimeToLiveRequest{ID: 7}, &pb.LeaseTimeToLiveRequest{ID: 9}, &pb.LeaseLeasesRequest{}, &pb.LeaseKeepAliveRequest{ID: 7}, &pb.LeaseKeepAliveRequest{ID: 9},
		&pb.MemberListRequest{Linearizable: true}, &pb.MemberPromoteRequest{ID: unknownID}, &pb.MoveLeaderRequest{TargetID: unknownID},
		&pb.DefragmentRequest{}, &pb.HashKVRequest{}, &pb.AuthenticateRequest{Name: "root", Password: "x"},
		&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: m.baseRevision + 1},
	}, leaderlessWrites: {
		put("a", "x"), del("a", ""), txnThen(opPut("a", "x")), &pb.CompactionRequest{Revision: 1}, &pb.LeaseGrantRequest{ID: 8, TTL: 100}, &pb.LeaseRevokeRequest{ID: 7},
		&pb.AlarmRequest{}, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE},
		&pb.AuthStatusRequest{}, &pb.AuthUserListRequest{}, &pb.AuthRoleAddRequest{Name: "r"}, &pb.DowngradeRequest{Action: pb.DowngradeRequest_VALIDATE, Version: "3.5"},
		&recipe.LockRequest{Name: []byte("l"), Lease: 7}, &recipe.LeaderRequest{Name: []byte("e")}, &recipe.UnlockRequest{Key: []byte("l/7")}, &recipe.CampaignRequest{Name: []byte("e"), Lease: 7},
	}}
	for _, exception := range sortedKeys(asked) {
		for _, r := range asked[exception] {
			m.start(describe(r), exception, func(ctx context.Context) (proto.Message, error) { return callAny(ctx, m.server, r) })
		}
	}
	// etcd answers these only at the caller's deadline. An addition is left out: etcd
	// refuses it as soon as it has noticed that the other members are missing.
	for _, r := range []proto.Message{&pb.MemberRemoveRequest{ID: unknownID}, &pb.MemberUpdateRequest{ID: unknownID, PeerURLs: url}, put("a", "x"), get("a", ""), &pb.LeaseKeepAliveRequest{ID: 7}} {
		m.startWithin(time.Second, "with a deadline of one second: "+describe(r), "", func(ctx context.Context) (proto.Message, error) { return callAny(ctx, m.server, r) })
	}
	for _, r := range []proto.Message{serializable, put("a", "x"), &pb.MemberListRequest{}, &pb.LeaseKeepAliveRequest{ID: 7}, &pb.WatchCreateRequest{Key: []byte("a")}} {
		m.start("requires a leader: "+describe(r), "", func(ctx context.Context) (proto.Message, error) { return callAny(requireLeader(ctx), m.server, r) })
	}
	m.start("serializable list of members", "", func(ctx context.Context) (proto.Message, error) {
		_, err := call(ctx, m.conn, &pb.MemberListRequest{})
		return &pb.MemberListResponse{}, err
	})
	for _, path := range []string{
		"/health", "/health?serializable=true", "/livez", "/livez?verbose", "/readyz", "/readyz?verbose", "/readyz/linearizable_read", "/readyz/serializable_read", "/readyz/non_learner", "/readyz?exclude=linearizable_read",
	} {
		m.startHTTP("GET", path, "")
	}
	m.startHTTP("POST", "/v3/kv/range", `{"key":"YQ=="}`)
}

// startHTTP sends an HTTP request in the background.
func (m *minority) startHTTP(method, path, body string) {
	q := pendingRequest{step: method + " " + path, response: make(chan string, 1)}
	m.pending = append(m.pending, q)
	go func() {
		response, err := m.tryHTTPRequest(method, path, body)
		if err != nil {
			q.response <- err.Error()
			return
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		q.response <- fmt.Sprintf("%s %s %v", responseHead(response), normalizeJSON(string(text)), err)
	}()
}
