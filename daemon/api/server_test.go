// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/watch"
)

// testServer is a server with real parts in one process: a store on disk, the
// state machine, a watch hub. Its node is a soloNode.
type testServer struct {
	*Server
	node   *soloNode
	keeper *staticKeeper
	store  *kv.Store
	logs   *logBuffer
	socket string
}

// startServer starts a server on a Unix socket. change may alter its
// configuration first.
func startServer(t testing.TB, change func(*Config)) *testServer {
	t.Helper()
	return startServerOn(t, kv.Options{}, change)
}

// startServerOn is startServer with options of the store, such as a disk with
// faults.
func startServerOn(t testing.TB, options kv.Options, change func(*Config)) *testServer {
	t.Helper()
	s := startEmptyServer(t, options, change)
	s.raiseFormat(t, state.Format)
	return s
}

// raiseFormat registers the server as the only member, and raises the data format.
func (s *testServer) raiseFormat(t testing.TB, format uint32) {
	t.Helper()
	s.apply(t, state.MemberSetCommand(state.Identity{Root: true}, state.Member{ID: 42, Name: "one", Format: format}))
	s.apply(t, state.FormatCommand(format))
}

// startEmptyServer starts a server that has applied no entry, so its state has data format 1.
func startEmptyServer(t testing.TB, options kv.Options, change func(*Config)) *testServer {
	t.Helper()
	logs := &logBuffer{}
	log := slog.New(slog.NewTextHandler(logs, nil))
	fatal := func(err error) { t.Errorf("fatal: %v", err) }
	options.Dir, options.Logger, options.Fatal = t.TempDir(), log, fatal
	store, err := kv.Open(options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() })
	leases, err := lease.Load(state.LeaseReader(store), nil)
	if err != nil {
		t.Fatal(err)
	}
	machine := state.New(state.Config{Store: store, Leases: leases, Logger: log, Fatal: fatal})
	metrics := prometheus.NewRegistry()
	s := &testServer{node: &soloNode{machine: machine}, keeper: &staticKeeper{leases: leases}, store: store, logs: logs}
	config := Config{
		Node: s.node, Machine: machine, Hub: newHub(t, store, log), LeaseKeeper: s.keeper,
		ClusterID: 1<<63 + 7, MemberID: 42, Members: oneMember{},
		Passwords: auth.NewPasswords(auth.MinCost),
		Version:   "0.0.1-test", MinLeaseTTL: 2, RequestTimeout: 7 * time.Second,
		MaxRequestBytes: 1536 << 10, MaxTxnOps: 128, WatchProgressInterval: 10 * time.Minute,
		AuthorizeSocketUser: func(uint32, []uint32) (state.Identity, error) { return state.Identity{Root: true}, nil },
		Logger:              log, Registerer: metrics, Gatherer: metrics,
	}
	if change != nil {
		change(&config)
	}
	s.Server, err = New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Stop(context.Background()) })
	s.socket = filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", s.socket)
	if err != nil {
		t.Fatal(err)
	}
	s.serve(t, func() error { return s.ServeSocket(l) })
	return s
}

// serve runs a listener's serve function until the test ends.
func (s *testServer) serve(t testing.TB, run func() error) {
	done := make(chan error, 1)
	go func() { done <- run() }()
	t.Cleanup(func() {
		s.Stop(context.Background())
		if err := <-done; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
}

func newHub(t testing.TB, store *kv.Store, log *slog.Logger) *watch.Hub {
	hub := watch.NewHub(store, watch.Options{Logger: log})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := hub.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("hub: %v", err)
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	return hub
}

// dial returns a plain gRPC connection to the socket.
func (s *testServer) dial(t testing.TB, options ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	c, err := grpc.NewClient("unix:"+s.socket, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// client returns etcd's own client, connected to the socket.
func (s *testServer) client(t testing.TB) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{"unix://" + s.socket}, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// web returns an HTTP client that sends every request to the socket.
func (s *testServer) web(t testing.TB) *http.Client {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", s.socket)
	}}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

func (s *testServer) get(t testing.TB, path string) (int, string) {
	t.Helper()
	response, err := s.web(t).Get("http://cleat" + path)
	return statusAndBody(t, response, err)
}

func (s *testServer) post(t testing.TB, path, body string) (int, string) {
	t.Helper()
	response, err := s.web(t).Post("http://cleat"+path, "application/json", strings.NewReader(body))
	return statusAndBody(t, response, err)
}

func statusAndBody(t testing.TB, response *http.Response, err error) (int, string) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, string(body)
}

// logged counts the log lines that contain text.
func (s *testServer) logged(text string) int {
	n := 0
	for line := range strings.Lines(s.logs.String()) {
		if strings.Contains(line, text) {
			n++
		}
	}
	return n
}

// logBuffer collects a log.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// eventually fails the test with the last error if try does not succeed soon.
func eventually(t testing.TB, try func() error) {
	t.Helper()
	late, again := time.After(testprocess.Timeout), time.NewTicker(5*time.Millisecond)
	defer again.Stop()
	for {
		err := try()
		if err == nil {
			return
		}
		select {
		case <-again.C:
		case <-late:
			t.Fatal(err)
		}
	}
}

// soloNode is a raft node of one member: it applies a proposal at once. A test
// can set faults.
type soloNode struct {
	machine  *state.Machine
	applying sync.Mutex

	mu     sync.Mutex // guards index and faults
	index  uint64
	faults nodeFaults
}

// nodeFaults change what a soloNode does.
type nodeFaults struct {
	leaderOff     bool
	replaying     bool
	catchingUp    bool
	propose, sync error
	hold          func(context.Context) error // called before anything else
	onPropose     func(command []byte)
}

func (n *soloNode) Propose(ctx context.Context, command []byte) ([]byte, error) {
	n.mu.Lock()
	f := n.faults
	n.mu.Unlock()
	if f.onPropose != nil {
		f.onPropose(command)
	}
	if f.hold != nil {
		if err := f.hold(ctx); err != nil {
			return nil, err
		}
	}
	if f.propose != nil {
		return nil, f.propose
	}
	return n.commit(command), nil
}

// commit applies a command, and returns its result.
func (n *soloNode) commit(command []byte) []byte {
	n.applying.Lock()
	defer n.applying.Unlock()
	n.mu.Lock()
	n.index++
	entry := state.Entry{Index: n.index, Commands: [][]byte{command}}
	n.mu.Unlock()
	return n.machine.Apply([]state.Entry{entry})[0]
}

func (n *soloNode) AwaitReadIndex(ctx context.Context) error {
	n.mu.Lock()
	f := n.faults
	n.mu.Unlock()
	if f.hold != nil {
		if err := f.hold(ctx); err != nil {
			return err
		}
	}
	return f.sync
}

func (n *soloNode) Status() raft.Status {
	n.mu.Lock()
	defer n.mu.Unlock()
	st := raft.Status{Member: 42, Leader: 42, Term: 3, Commit: n.index, Applied: n.index, Replaying: n.faults.replaying}
	if n.faults.catchingUp {
		st.Replaying, st.CatchingUp = true, true
	}
	if n.faults.leaderOff {
		st.Leader = 0
	}
	return st
}

// fail replaces the faults.
func (n *soloNode) fail(f nodeFaults) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.faults = f
}

// staticKeeper is a lease keeper whose leases never expire.
type staticKeeper struct{ leases *lease.Table }

func (c *staticKeeper) Renew(_ context.Context, id int64) (int64, error) {
	l, known := c.leases.Lookup(id)
	if !known {
		return 0, lease.ErrNotFound
	}
	return l.TTL, nil
}

func (c *staticKeeper) Remaining(id int64) (time.Duration, error) {
	ttl, err := c.Renew(context.Background(), id)
	return time.Duration(ttl) * time.Second, err
}

// ByExpiry returns the highest ID first, which no member could guess.
func (c *staticKeeper) ByExpiry() (ids []int64, err error) {
	for _, l := range slices.Backward(c.leases.All()) {
		ids = append(ids, l.ID)
	}
	return ids, nil
}

// After the limit was raised, larger requests succeed on existing connections
// as soon as these have received GOAWAY, and running streams continue. A lower
// limit applies at once.
func TestServer_LimitsChangeUnderOpenConnections(t *testing.T) {
	s := startServer(t, nil)
	conn := s.dial(t)
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	watch, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	if err := watch.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		t.Fatal(err)
	}
	if _, err := watch.Recv(); err != nil {
		t.Fatal(err)
	}
	put := func(size int) codes.Code {
		_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte(strings.Repeat("x", size))})
		return status.Code(err)
	}
	if got := put(2560 << 10); got != codes.ResourceExhausted {
		t.Errorf("above the limit: %v", got)
	}
	l := *s.replica.limits.Load()
	for _, size := range []int{2560 << 10, 3072 << 10, 3584 << 10} { // each size needs another server
		l.MaxRequestBytes = size + 1<<10
		before := s.socketGRPC.Servers()[0]
		s.SetLimits(l)
		if s.socketGRPC.Servers()[0] == before {
			t.Fatalf("the server was not replaced for messages of %d bytes", size)
		}
		got := put(size)
		for got == codes.ResourceExhausted && ctx.Err() == nil {
			got = put(size) // the connection has not received GOAWAY yet
		}
		if got != codes.OK {
			t.Fatalf("%d bytes below the limit: %v", size, got)
		}
		if r, err := watch.Recv(); err != nil || len(r.Events) != 1 {
			t.Fatalf("the running watch got %v", err)
		}
	}
	l.MaxRequestBytes = 1 << 10
	s.SetLimits(l)
	if got := put(2 << 10); got != codes.InvalidArgument {
		t.Errorf("above a smaller limit: %v", got)
	}
	l.MaxTxnOps = 1
	s.SetLimits(l)
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k")}}}
	if _, err := pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{op, op}}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("two operations with a limit of one: %v", err)
	}
	if left := len(s.socketGRPC.Servers()) - 1; left == 0 {
		t.Error("the running watch's server ended")
	}
}
