// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// The number of operations between two comparisons of the whole state, and of the
// snapshots.
const (
	stateEvery    = 250
	snapshotEvery = 5_000
)

// parallelRuns is the number of server pairs that share the operations. With one
// pair, a processor would be idle while the other one works.
const parallelRuns = 2

// Random operations run on both servers one after the other. Their state is compared
// from time to time.
func TestRandomOperations(t *testing.T) {
	t.Parallel()
	firstSeed := *seed
	if firstSeed == 0 {
		firstSeed = uint64(time.Now().UnixNano())
	}
	t.Logf("go test -tags integration ./test/compat -run %s -seed %d -ops %d", t.Name(), firstSeed, *ops)
	for run := range parallelRuns {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			t.Parallel()
			at := [2]*server{etcdTLS.open(t, append(inMemory(t), fastHashing...)...), cleatTLS.open(t, append(inMemory(t), fastHashing...)...)}
			runRandom(t, rand.New(rand.NewPCG(firstSeed, uint64(run))), *ops/parallelRuns, at)
		})
	}
}

// A cluster runs a tenth of the operations, and changes the member after every 20.
const (
	clusterShare = 10
	opsPerMember = 20
)

func TestRandomOperationsInACluster(t *testing.T) {
	t.Parallel()
	firstSeed := *seed
	if firstSeed == 0 {
		firstSeed = uint64(time.Now().UnixNano())
	}
	t.Logf("go test -tags integration ./test/compat -run %s -seed %d -ops %d", t.Name(), firstSeed, *ops)
	cs := startTLSClusters(t, fastHashing...)
	var at [][2]*server
	for index := range clusterSize {
		at = append(at, [2]*server{cs.etcd.connect(t, index, overTLS), cs.cleat.connect(t, index, overTLS)})
	}
	runRandom(t, rand.New(rand.NewPCG(firstSeed, parallelRuns)), *ops/clusterShare, at...)
}

// runRandom sends random requests to a pair of servers, or to changing members of two
// clusters. The watch stays at the first one.
func runRandom(t *testing.T, random *rand.Rand, steps int, at ...[2]*server) {
	t.Helper()
	c := newComparison(t, at[0][0], at[0][1])
	g := &generator{Rand: random, comparison: c}
	for i := range steps {
		if len(at) > 1 && i%opsPerMember == opsPerMember-1 {
			c.switchMember(t, at[random.IntN(len(at))])
		}
		g.next(t)
		if i%stateEvery == 0 || i == steps-1 {
			g.compareState(t)
		}
		if i%snapshotEvery == snapshotEvery-1 || i == steps-1 {
			c.compareSnapshots(t)
		}
		if t.Failed() {
			t.Fatalf("at operation %d", i)
		}
	}
	t.Logf("%d operations, last revision %d; %d requests, of which %d failed and %d ran with authentication; %d locks and campaigns waited",
		steps, c.revision, c.requests, c.failed, c.withAuth, c.waited)
}

// switchMember continues at another member of both clusters. A linearizable read
// brings it up to date, because a refused read does not do so on both.
func (c *comparison) switchMember(t testing.TB, to [2]*server) {
	t.Helper()
	c.servers, c.user = to, "root"
	c.send(t, allKeys())
}

// inMemory returns flags for a data directory in memory, if there is room: otherwise
// most of the time is spent on disk writes.
func inMemory(t testing.TB) []string {
	t.Helper()
	return []string{"--data-dir=" + filepath.Join(testprocess.MemoryDir(t), "data")}
}

// comparison sends each request to etcd and cleat at the same time and compares the
// responses, and then the events of a watch on all keys. The first server is etcd.
type comparison struct {
	servers        [2]*server
	watchers       [2]pb.Watch_WatchClient
	cancelWatchers context.CancelFunc
	tokens         map[string][2]string // the latest of each user

	user                string // who sends the requests; empty for alice, the certificate's user
	revision, compacted int64  // at etcd
	watchedRevision     int64  // up to which the events were compared
	authEnabled         bool
	leaders             []*recipe.LeaderKey
	lastRequest         proto.Message

	requests, failed, withAuth, waited int
}

// answer is a response or an error.
type result struct {
	response proto.Message
	err      error
}

func (a result) String() string {
	if a.err != nil {
		return errorText(a.err)
	}
	return format(a.response)
}

func newComparison(t testing.TB, want, got *server) *comparison {
	t.Helper()
	c := &comparison{servers: [2]*server{want, got}, tokens: make(map[string][2]string), revision: 1, compacted: 0, watchedRevision: 1}
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	c.cancelWatchers = cancel
	// Unlike etcd, cleat would cancel alice's watch when authentication is enabled.
	for i, s := range []*server{want, connect(t, got.name, endpoint{socket: got.adminSocket})} {
		w, _, err := createWatch(ctx, s, &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true})
		if err != nil {
			t.Fatal(err)
		}
		c.watchers[i] = w
	}
	return c
}

// send sends a request to both servers and returns etcd's response.
func (c *comparison) send(t testing.TB, r proto.Message) proto.Message {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	want, got := c.start(ctx, r)()
	return c.compare(t, r, want, got)
}

// start sends a request to both servers. The returned function waits for the responses.
func (c *comparison) start(ctx context.Context, r proto.Message) (finish func() (want, got result)) {
	c.requests++
	c.lastRequest = r
	if c.authEnabled {
		c.withAuth++
	}
	var ended [2]chan result
	for i, s := range c.servers {
		ended[i] = make(chan result, 1)
		with := c.withToken(ctx, i)
		go func() {
			response, err := callAny(with, s, r)
			ended[i] <- result{response, err}
		}()
	}
	return func() (result, result) { return <-ended[0], <-ended[1] }
}

// compare compares two answers and keeps what later requests need.
func (c *comparison) compare(t testing.TB, r proto.Message, want, got result) proto.Message {
	t.Helper()
	c.remember(r, want, got)
	for _, a := range []result{want, got} {
		if a.err == nil {
			mask(r, a.response)
		}
	}
	switch {
	case want.err != nil && got.err != nil && errorText(want.err) == errorText(got.err):
	case want.err == nil && got.err == nil && proto.Equal(want.response, got.response):
	default:
		t.Errorf("%s by %q\ncleatd: %v\n  etcd: %v", describe(r), c.user, got, want)
	}
	if want.err != nil {
		c.failed++
		return nil
	}
	c.compareEvents(t)
	return want.response
}

// remember keeps tokens, revisions and other state before the response is masked.
func (c *comparison) remember(r proto.Message, want, got result) {
	if want.err != nil || got.err != nil {
		return
	}
	if h, ok := want.response.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		c.revision = max(c.revision, h.GetHeader().GetRevision())
	}
	switch r := r.(type) {
	case *pb.CompactionRequest:
		c.compacted = r.Revision
	case *pb.AuthEnableRequest:
		c.authEnabled = true
	case *pb.AuthDisableRequest:
		c.authEnabled = false
		delete(c.tokens, "root") // so that useRoot logs in again
	case *pb.AuthUserChangePasswordRequest:
		if r.Name == "root" {
			delete(c.tokens, "root")
		}
	case *pb.AuthenticateRequest:
		c.tokens[r.Name] = [2]string{want.response.(*pb.AuthenticateResponse).Token, got.response.(*pb.AuthenticateResponse).Token}
	case *recipe.CampaignRequest:
		c.leaders = append(c.leaders, want.response.(*recipe.CampaignResponse).Leader)
		c.leaders = c.leaders[max(0, len(c.leaders)-leases):]
	}
}

// compareEvents compares the events up to the current revision.
func (c *comparison) compareEvents(t testing.TB) {
	t.Helper()
	if c.watchedRevision >= c.revision {
		return
	}
	late := time.AfterFunc(timeout, c.cancelWatchers)
	defer late.Stop()
	var events [2][]*mvccpb.Event
	for i := range c.watchers {
		events[i] = c.receive(t, i, c.watchers[i], c.revision)
	}
	c.watchedRevision = c.revision
	compareEvents(t, "watch on all keys", events[1], events[0])
}

// receive returns events up to a revision that has one.
func (c *comparison) receive(t testing.TB, i int, w pb.Watch_WatchClient, to int64) (events []*mvccpb.Event) {
	t.Helper()
	for {
		m, err := w.Recv()
		if err != nil || m.Canceled {
			t.Fatalf("%s: the watch on all keys ended before revision %d, after %s: %v, %v", c.servers[i].name, to, describe(c.lastRequest), m, err)
		}
		events = append(events, m.Events...)
		if n := len(events); n > 0 && events[n-1].Kv.ModRevision >= to {
			return events
		}
	}
}

func compareEvents(t testing.TB, what string, got, want []*mvccpb.Event) {
	t.Helper()
	if len(got) != len(want) {
		t.Errorf("%s: %d events from cleatd, %d from etcd\ncleatd: %v\n  etcd: %v", what, len(got), len(want), got, want)
		return
	}
	for i := range got {
		if !proto.Equal(got[i], want[i]) {
			t.Errorf("%s\ncleatd: %s\n  etcd: %s", what, format(got[i]), format(want[i]))
		}
	}
}

func (c *comparison) withToken(ctx context.Context, i int) context.Context {
	if token := c.tokens[c.user][i]; token != "" {
		return metadata.AppendToOutgoingContext(ctx, "token", token)
	}
	return ctx
}

// streamRequest is a range request that is sent as a stream.
type streamRequest struct{ *pb.RangeRequest }

// callAny sends a request to one server, also if its method is a stream.
func callAny(ctx context.Context, s *server, r proto.Message) (proto.Message, error) {
	switch r := r.(type) {
	case streamRequest:
		return rangeStream(ctx, s, r.RangeRequest)
	case *pb.LeaseKeepAliveRequest:
		return keepAlive(ctx, s, r)
	case *pb.WatchCreateRequest:
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		_, response, err := createWatch(ctx, s, r)
		return response, err
	case *recipe.LockRequest, *recipe.UnlockRequest, *recipe.CampaignRequest, *recipe.ProclaimRequest, *recipe.LeaderRequest, *recipe.ResignRequest:
		return callRecipe(ctx, recipe.NewLockClient(s.conn), recipe.NewElectionClient(s.conn), r)
	}
	return call(ctx, s.conn, r)
}

func keepAlive(ctx context.Context, s *server, r *pb.LeaseKeepAliveRequest) (proto.Message, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewLeaseClient(s.conn).LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}
	if err := stream.Send(r); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return stream.Recv()
}

// createWatch opens a stream and creates a watcher. It returns the response, too.
func createWatch(ctx context.Context, s *server, r *pb.WatchCreateRequest) (pb.Watch_WatchClient, *pb.WatchResponse, error) {
	stream, err := pb.NewWatchClient(s.conn).Watch(ctx)
	if err != nil {
		return nil, nil, err
	}
	request := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
	if err := stream.Send(request); err != nil && !errors.Is(err, io.EOF) {
		return nil, nil, err
	}
	response, err := stream.Recv()
	return stream, response, err
}

func rangeStream(ctx context.Context, s *server, r *pb.RangeRequest) (proto.Message, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewKVClient(s.conn).RangeStream(ctx, r)
	if err != nil {
		return nil, err
	}
	merged := &pb.RangeResponse{}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return merged, nil
		}
		if err != nil {
			return nil, err
		}
		proto.Merge(merged, m.RangeResponse)
	}
}
