// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"log/slog"
	"math"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/accept"
)

// Options of a [Proxy]. The zero value serves all keys.
type Options struct {
	// Namespace is the prefix of all keys that the programs can reach. They do
	// not see it.
	Namespace string
	// User is the name under which conn authenticates. Programs can ask for it.
	User string
	// OnStall is called when a request gets no response in time, or the code Unavailable.
	// The member may hang or have lost the quorum, and conn should then lead to another
	// one. It must not block, and may be called after Close. May be nil.
	OnStall func()
	// OnCachedRead is called for each read that is served without the member. May
	// be nil.
	OnCachedRead func()
	// Answered is shared by the proxies of a machine, so that a program may read from
	// one what it wrote through another. May be nil.
	Answered *Answered
	// Budget is shared by the proxies of a process. It defaults to one of 1 GiB.
	Budget *Budget
	// Logger defaults to one that discards everything.
	Logger *slog.Logger
}

// Proxy serves etcd's API for one user of the cluster. Its methods may be called
// concurrently.
type Proxy struct {
	conn      grpc.ClientConnInterface
	userName  string
	namespace namespace
	onCached  func()
	log       *slog.Logger
	server    *grpc.Server
	opening   *accept.Handshakes
	renewals  *renewals
	reads     *readCache
	responded *Answered
	leases    *tenantLeases

	budget      *Budget
	user        budget.User
	memory      *budget.Account // of what outlives calls
	leaveBudget func()

	lifetime   context.Context // of streams; canceled by Close
	endStreams context.CancelFunc
	group      sync.WaitGroup // goroutines that handlers have started

	mu   sync.Mutex
	hubs map[bool]*hub // under mu: for streams that require a leader, and for others
}

// New returns the etcd API for one user of the cluster. conn leads to a member
// and authenticates as this user; the caller closes it after [Proxy.Close].
func New(conn grpc.ClientConnInterface, o Options) *Proxy {
	p := &Proxy{conn: conn, namespace: namespace(o.Namespace), onCached: o.OnCachedRead, log: o.Logger, responded: o.Answered, hubs: map[bool]*hub{}}
	p.userName = o.User
	p.renewals, p.reads, p.leases = newRenewals(p), newReadCache(p), newTenantLeases(p)
	if o.Budget == nil {
		o.Budget = NewBudget(defaultMemory)
	}
	p.budget = o.Budget
	p.user, p.leaveBudget = p.budget.addProxy()
	p.memory = p.connect()
	if p.log == nil {
		p.log = slog.New(slog.DiscardHandler)
	}
	if o.OnStall != nil {
		p.conn = observedConn{conn, o.OnStall}
	}
	if p.onCached == nil {
		p.onCached = func() {}
	}
	if p.responded == nil {
		p.responded = new(Answered)
	}
	p.lifetime, p.endStreams = context.WithCancel(context.Background())
	p.group.Go(p.closeStalled)
	p.opening = accept.NewHandshakes()
	p.server = grpc.NewServer(
		grpc.ForceServerCodecV2(codec{}),
		grpc.UnknownServiceHandler(p.handle),
		grpc.InTapHandle(p.admitCall), grpc.ReadBufferSize(0), // see readBufferBytes
		grpc.MaxRecvMsgSize(maxRequestBytes), grpc.MaxHeaderListSize(maxMetadataBytes),
		//lint:ignore SA1019 its replacement is global, and would change the member too
		grpc.RPCDecompressor(&o.Budget.inflater),
		grpc.StaticStreamWindowSize(requestWindow), grpc.StaticConnWindowSize(16*requestWindow),
		grpc.MaxSendMsgSize(math.MaxInt32),
		// As at a member: a client that pings more often gets GOAWAY.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
		// Close returns when nothing uses conn any more.
		grpc.WaitForHandlers(true),
	)
	return p
}

// Serve accepts connections that carry gRPC in plaintext. It closes the listener
// and returns nil after [Proxy.Close]. It may be called for any number of
// listeners.
func (p *Proxy) Serve(l net.Listener) error {
	err := p.server.Serve(meteredListener{p.opening.Listener(l), p})
	if p.lifetime.Err() != nil {
		return nil
	}
	return err
}

// Reserve charges the memory of a client's connection until release is called. It fails
// with [ErrMemory].
func (p *Proxy) Reserve(bytes int) (release func(), err error) {
	memory := p.connect()
	if !memory.Take(budget.Sessions, budget.Small, int64(bytes)) {
		return nil, ErrMemory
	}
	return memory.Close, nil
}

func (p *Proxy) connect() *budget.Account { return p.budget.pools.Connect(p.user) }

// Close closes the listeners and all streams, which clients open again elsewhere,
// and waits for running requests. When ctx is done, it cancels them.
func (p *Proxy) Close(ctx context.Context) {
	p.endStreams()
	defer context.AfterFunc(ctx, func() {
		p.opening.Abort()
		p.server.Stop()
	})()
	p.opening.Drain(p.server.GracefulStop)
	p.group.Wait()
	p.memory.Close()
	p.leaveBudget()
}

// hub returns the shared watches. It is called by handlers only.
func (p *Proxy) hub(requiresLeader bool) *hub {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hubs[requiresLeader]
	if h == nil {
		h = newHub(requiresLeader, p)
		p.hubs[requiresLeader] = h
		p.group.Go(func() { p.runHub(h) })
	}
	return h
}
