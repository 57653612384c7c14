// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/watch"
)

// member is a member with real parts in this process, without raft, and a
// connection to it that a test can cut.
type member struct {
	machine *state.Machine
	metrics *prometheus.Registry
	conn    *grpc.ClientConn
	kv      pb.KVClient // over a connection that is never cut
	direct  *grpc.ClientConn

	mu     sync.Mutex // guards the fields below, and orders proposals
	index  uint64
	links  []net.Conn
	socket string // to which conn connects
	down   bool   // conn cannot connect
	user   string // of conn's next connection; empty for root
}

func startMember(t testing.TB) *member {
	t.Helper()
	fatal := func(err error) { t.Errorf("fatal: %v", err) }
	store, err := kv.Open(kv.Options{Dir: t.TempDir(), Fatal: fatal})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() })
	leases, err := lease.Load(state.LeaseReader(store), nil)
	if err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(testprocess.TempDir(t), "s")
	m := &member{metrics: prometheus.NewRegistry(), socket: socket}
	m.machine = state.New(state.Config{Store: store, Leases: leases, Fatal: fatal})
	m.index++
	m.machine.Apply([]state.Entry{{Index: m.index, Commands: [][]byte{
		state.MemberSetCommand(state.Identity{Root: true}, state.Member{ID: 42, Format: state.Format}),
		state.FormatCommand(state.Format),
	}}})
	hub := watch.NewHub(store, watch.Options{Registerer: m.metrics})
	run(t, func(ctx context.Context) {
		if err := hub.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("hub: %v", err)
		}
	})
	identify := func(uint32, []uint32) (state.Identity, error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		return state.Identity{Root: m.user == "", Name: m.user}, nil
	}
	server, err := api.New(api.Config{
		Node: m, Machine: m.machine, Hub: hub, LeaseKeeper: steadyKeeper{leases}, Members: noMembers{},
		ClusterID: 7, MemberID: 42, Passwords: auth.NewPasswords(auth.MinCost), Version: "0.0.1-test", MinLeaseTTL: 2, RequestTimeout: 7 * time.Second,
		MaxRequestBytes: 1536 << 10, MaxTxnOps: 128, WatchProgressInterval: 10 * time.Minute,
		AuthorizeSocketUser: identify,
		Logger:              slog.New(slog.DiscardHandler), Registerer: m.metrics, Gatherer: m.metrics,
	})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	run(t, func(ctx context.Context) {
		defer context.AfterFunc(ctx, func() { server.Stop(context.Background()) })()
		if err := server.ServeSocket(l); err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	m.conn = m.dial(t, func(ctx context.Context, _ string) (net.Conn, error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.down {
			return nil, errors.New("the member is down")
		}
		link, err := new(net.Dialer).DialContext(ctx, "unix", m.socket)
		if err == nil {
			m.links = append(m.links, link)
		}
		return link, err
	})
	m.direct = m.dial(t, func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	})
	m.kv = pb.NewKVClient(m.direct)
	return m
}

// run runs a function until the test ends.
func run(t testing.TB, work func(ctx context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		work(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
}

func (m *member) dial(t testing.TB, dialer func(context.Context, string) (net.Conn, error)) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:member", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)), grpc.WithContextDialer(dialer),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Minute, Backoff: backoff.Config{BaseDelay: time.Millisecond, MaxDelay: 10 * time.Millisecond}}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// cut ends the connections of conn, which opens a new one.
func (m *member) cut() { m.setDown(false) }

// setDown ends the connections of conn, and decides whether it may open a new one.
func (m *member) setDown(down bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.down = down
	for _, link := range m.links {
		_ = link.Close() // it may be closed already
	}
	m.links = nil
}

// Propose applies a command at once.
func (m *member) Propose(_ context.Context, command []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.index++
	return m.machine.Apply([]state.Entry{{Index: m.index, Commands: [][]byte{command}}})[0], nil
}

// AwaitReadIndex returns at once.
func (m *member) AwaitReadIndex(context.Context) error { return nil }

// Status says that this member leads.
func (m *member) Status() raft.Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	return raft.Status{Member: 42, Leader: 42, Term: 3, Commit: m.index, Applied: m.index}
}

// gauge returns one of the member's metrics.
func (m *member) gauge(t testing.TB, name string) int {
	t.Helper()
	families, err := m.metrics.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return int(f.GetMetric()[0].GetGauge().GetValue())
		}
	}
	t.Fatalf("the member has no metric %s", name)
	return 0
}

type noMembers struct{ api.Members }

// steadyKeeper is a lease keeper whose leases never expire.
type steadyKeeper struct{ leases *lease.Table }

func (k steadyKeeper) Renew(_ context.Context, id int64) (int64, error) {
	l, known := k.leases.Lookup(id)
	if !known {
		return 0, lease.ErrNotFound
	}
	return l.TTL, nil
}

func (k steadyKeeper) Remaining(id int64) (time.Duration, error) {
	ttl, err := k.Renew(context.Background(), id)
	return time.Duration(ttl) * time.Second, err
}

func (steadyKeeper) ByExpiry() ([]int64, error) { return nil, nil }

// put writes a key directly, and returns its revision.
func (m *member) put(t testing.TB, key, value string) int64 {
	t.Helper()
	r, err := m.kv.Put(t.Context(), &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
	if err != nil {
		t.Fatal(err)
	}
	return r.Header.Revision
}
