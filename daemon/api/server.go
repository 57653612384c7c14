// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/listener"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/watch"
)

// Node is the part of *raft.Node that requests need.
type Node interface {
	// Propose returns a result only after this member has applied the command.
	Propose(ctx context.Context, command []byte) (result []byte, err error)
	AwaitReadIndex(ctx context.Context) error
	Status() raft.Status
}

// LeaseKeeper is the part of *lease.Keeper that requests need.
type LeaseKeeper interface {
	Renew(ctx context.Context, id int64) (ttl int64, err error)
	Remaining(id int64) (time.Duration, error)
	ByExpiry() ([]int64, error)
}

// Config configures a [Server]. All fields are required unless their comment
// says otherwise.
type Config struct {
	Node        Node
	Machine     *state.Machine
	Hub         *watch.Hub
	LeaseKeeper LeaseKeeper

	// ForwardToLeader sends a request about a lease to the leader, whose daemon
	// serves it with HandleForwardedLease. Nil if this is the only member.
	ForwardToLeader func(ctx context.Context, question []byte) ([]byte, error)

	Members             Members
	ClusterID, MemberID uint64
	Version             string // cleat's own version; the etcd version that clients see is fixed

	Standing Standing // initial value; see SetStanding

	MinLeaseTTL    int64 // seconds
	RequestTimeout time.Duration
	Limits         // initial values; see SetLimits

	// NetworkOptions override the options of the gRPC server for TLS listeners, such
	// as its keepalive.
	NetworkOptions []grpc.ServerOption

	// Passwords hashes and checks passwords.
	Passwords *auth.Passwords
	// JWT issues and verifies tokens. If nil, tokens are simple tokens.
	JWT *auth.JWT

	// ReserveSpace reports whether a write may add this many bytes, and counts
	// them. It may wait for consensus before it refuses. If the write is refused
	// later, the server calls release, which may be nil. If ReserveSpace is nil,
	// there is no quota.
	ReserveSpace func(ctx context.Context, bytes int) (release func(), ok bool)
	// Deletes limits the disk space that deletes take. If nil, all are accepted.
	Deletes DeleteQuota
	// Snapshot creates a snapshot of this member's state. Its error is returned
	// to the client. If nil, snapshots are not offered.
	Snapshot func(context.Context) (Snapshot, error)
	// DiskHasSpace reports whether this member's disk has free space. If it has
	// not, the member reports a NOSPACE alarm of its own; ReserveSpace takes the
	// disk into account already. If nil, the disk never runs out.
	DiskHasSpace func() bool
	// Hangs reports whether the member has stopped making progress, so that only a
	// restart helps. Its health checks then fail. It may be nil.
	Hangs func() bool

	// ShortMembers returns the members whose full disks make this one refuse writes.
	// It reports a NOSPACE alarm for each. It may be nil.
	ShortMembers func() []uint64
	// AuthorizeSocketUser decides who may use the Unix socket. Its error is
	// returned to the refused caller.
	AuthorizeSocketUser func(uid uint32, gids []uint32) (state.Identity, error)
	// LoopbackUser returns the user as which callers without TLS act at a local TCP address,
	// or "" if they are not served there. It may be nil. See RecheckLocal.
	LoopbackUser func(local net.Addr) string
	// CertificateRevoked reports whether a client certificate was revoked after
	// its handshake. If nil, none ever is. See CloseRevoked.
	CertificateRevoked func(*x509.Certificate) bool
	// LoadRevocations makes CertificateRevoked, and the checks of the clients that AdmitOutside
	// has returned, reflect all revocations that the Machine has now. It may be nil.
	LoadRevocations func() error
	// AdmitOutside gets the certificates that VerifyConnection of a TLS listener has
	// refused, and its error. It returns the client if an outside CA vouches for it, or
	// else the error of the handshake. May be nil.
	AdmitOutside func(presented []*x509.Certificate, refused error) (*certificate.Client, error)
	// OnRefusedConnection logs a connection that a TLS listener refused. If
	// nil, the server logs it.
	OnRefusedConnection func(reason, remote string, err error)
	// RegisterAdmin adds services to the Unix socket, for root only. May be
	// nil.
	RegisterAdmin func(grpc.ServiceRegistrar)
	// PartialStatus serves the admin API's Status to users on the network. May be nil.
	PartialStatus StatusFunc
	// OtherActivity asks the other members, whose daemons respond with OwnActivity. Nil
	// if this is the only member.
	OtherActivity func(context.Context, *admin.OwnReportRequest) *admin.ReportResponse
	// EstimateRemaining returns the remaining time of a lease without waiting, if this
	// member knows it. May be nil.
	EstimateRemaining func(lease int64) (time.Duration, bool)

	// StreamWorkers is how many goroutines each gRPC server keeps for requests.
	// Zero means enough for a loaded server.
	StreamWorkers uint32
	// EventBytes limits the unsent large responses of watches until the limits change.
	// Zero means a share of the memory.
	EventBytes int64

	Tracer     trace.Tracer // creates a span for each request and stream; nil: no tracing
	Logger     *slog.Logger
	Registerer prometheus.Registerer // nil: metrics are not registered
	Gatherer   prometheus.Gatherer   // served at /metrics; nil: nothing is
}

// Limits are the settings that can change while the server runs.
type Limits struct {
	MaxRequestBytes, MaxTxnOps int
	WatchProgressInterval      time.Duration // zero: no progress notifications
	QuotaBytes                 int64         // reported in Status; zero: no quota

	// MemoryBytes is the memory that the process may use. It decides how many
	// requests run at once. Zero means 1 GiB.
	MemoryBytes int64

	// MetricsUsers is how many users have series of their own in the metrics by user.
	// Zero means that there are no such metrics.
	MetricsUsers int
}

const defaultMemory = 1 << 30

// Server serves clients on any number of listeners. Its methods may be called
// concurrently.
type Server struct {
	config     Config
	cores      int
	admission  *admission.Controller
	replica    *replica
	authorizer *authorizer
	teams      *teamLimits
	recorder   *recorder
	dispatcher *dispatcher
	services   services
	probes     *probes
	health     healthService
	streams    streams

	// networkGRPC serves the TLS listeners and the gateway; socketGRPC serves
	// the Unix socket and has the admin services too.
	networkGRPC, socketGRPC *listener.GRPC
	http                    *listener.HTTP
	metricsHTTP             *listener.Metrics
	gateway                 *jsonGateway
	listeners               *listener.Group
	startOnce               sync.Once
	group                   sync.WaitGroup // background tasks, and goroutines that requests leave running

	silentTimeout, handshakeTimeout time.Duration // Stop's drain timeouts, which tests may raise

	lifetime    context.Context // canceled when Stop stops waiting for requests
	endLifetime context.CancelFunc

	limitsMu        sync.Mutex // serializes SetLimits and SetStanding
	maxMessageBytes int        // the message size limit of the current gRPC servers; under limitsMu
}

// New returns a server without listeners.
func New(c Config) (*Server, error) {
	if c.Node == nil || c.Machine == nil || c.Hub == nil || c.LeaseKeeper == nil || c.Members == nil || c.Passwords == nil || c.Logger == nil {
		return nil, errors.New("api: a required field of the configuration is missing")
	}
	s := &Server{
		config: c, cores: runtime.GOMAXPROCS(0), health: healthService{health.NewServer()},
		silentTimeout: silentDrainTimeout, handshakeTimeout: handshakeDrainTimeout,
	}
	s.lifetime, s.endLifetime = context.WithCancel(context.Background())
	limits := s.divideMemory(c.MemoryBytes)
	if c.EventBytes > 0 {
		limits.Pools.Fix(budget.Events, c.EventBytes)
	}
	s.admission = admission.New(limits, c.MaxRequestBytes+grpcOverheadBytes, c.Registerer, c.Logger)
	m := newMetrics(c.Registerer)
	s.replica = newReplica(s.lifetime, c, s.admission, s.cores)
	s.authorizer = &authorizer{replica: s.replica, tokens: c.Machine.Tokens(), jwt: c.JWT, permits: newPermits(c.Machine)}
	s.teams = newTeamLimits(c)
	s.recorder = &recorder{machine: c.Machine}
	tracker := activity.New(c.Machine.Leases())
	tracker.Users.Export(c.MetricsUsers)
	if c.Registerer != nil {
		c.Registerer.MustRegister(&tracker.Users)
	}
	s.dispatcher = &dispatcher{replica: s.replica, authorizer: s.authorizer, recorder: s.recorder, streams: &s.streams, metrics: m, tracker: tracker}
	alarms := &alarmSources{machine: c.Machine, memberID: c.MemberID, diskHasSpace: c.DiskHasSpace, shortMembers: c.ShortMembers}
	s.probes = &probes{replica: s.replica, alarms: alarms, metrics: m, hangs: s.config.Hangs}
	s.services = s.newServices(m, alarms)
	promauto.With(c.Registerer).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "etcd_debugging_auth_revision", Help: "The revision of users and roles.",
	}, func() float64 { return float64(c.Machine.Rules().Revision) })
	s.maxMessageBytes = c.MaxRequestBytes + grpcOverheadBytes
	s.networkGRPC = listener.NewGRPC("grpc", s.newNetworkServer(s.maxMessageBytes), c.Logger)
	s.socketGRPC = listener.NewGRPC("grpc on the socket", s.newSocketServer(s.maxMessageBytes), c.Logger)
	var err error
	s.gateway, err = newJSONGateway(s.networkGRPC.HandOff, s.maxJSONBytes, s.admission)
	if err != nil {
		return nil, fmt.Errorf("create the JSON gateway: %w", err)
	}
	s.http = listener.NewHTTP(s.newGRPC(s.maxMessageBytes, nil), s.newHandler(), c.Logger)
	s.metricsHTTP = s.newMetricsServer()
	s.listeners = listener.NewGroup(s.lifetime, listener.Config{
		NetworkGRPC: s.networkGRPC, SocketGRPC: s.socketGRPC, HTTP: s.http, Metrics: s.metricsHTTP, Admission: s.admission,
		AuthorizeSocketUser: c.AuthorizeSocketUser, CertificateRevoked: c.CertificateRevoked, AdmitOutside: c.AdmitOutside,
		Refusal: s.replica.standing.refusal, AwaitRefusal: s.replica.standing.awaitRefusal,
		LoopbackUser:        c.LoopbackUser,
		OnRefusedConnection: c.OnRefusedConnection, Logger: c.Logger, Registerer: c.Registerer,
	})
	return s, nil
}

// divideMemory gives the hub up to a quarter of the pool of events, and returns the rest.
func (s *Server) divideMemory(memory int64) admission.Limits {
	l := admission.LimitsFor(cmp.Or(memory, defaultMemory), s.cores)
	pending := min(l.Pools.Most[budget.Events]/4, watch.MaxTotalPendingBytes)
	s.config.Hub.LimitPendingBytes(int(pending))
	l.Pools.Most[budget.Events] -= pending
	l.Pools.Total -= pending
	return l
}

// ServeTLS serves a TCP listener over TLS until Stop, and closes it. A
// connection without a client certificate is refused, whatever the TLS
// configuration says. ServeTLS returns nil after Stop, otherwise why the
// listener can no longer be used.
func (s *Server) ServeTLS(l net.Listener, config *tls.Config) error {
	s.start()
	return s.listeners.ServeTLS(l, config)
}

// ServeSocket serves a Unix socket in plaintext until Stop, and closes it. It
// returns nil after Stop, otherwise why the socket can no longer be used.
func (s *Server) ServeSocket(l net.Listener) error {
	s.start()
	return s.listeners.ServeSocket(l)
}

// ServePlaintext is ServeTLS without TLS, for a listener that only this machine
// reaches. Its callers have no name until they log in with a password.
func (s *Server) ServePlaintext(l net.Listener) error {
	s.start()
	return s.listeners.ServePlaintext(l)
}

// ServeTrusted is ServeSocket for a listener in this process. All its callers
// have the same identity.
func (s *Server) ServeTrusted(l net.Listener, identity state.Identity) error {
	s.start()
	return s.listeners.ServeTrusted(l, identity)
}

// ServeMetrics serves /health, /livez, /readyz, /metrics and gRPC's health
// service on a listener until Stop, and closes it. It uses neither TLS nor
// authentication. ServeMetrics returns nil after Stop, otherwise why the
// listener can no longer be used.
func (s *Server) ServeMetrics(l net.Listener) error {
	s.start()
	return s.listeners.ServeMetrics(l)
}

// CloseRevoked closes the TLS connections whose certificates were revoked, with
// their requests and streams. Call it whenever Config.CertificateRevoked
// or Config.AdmitOutside changes its result for a certificate; new connections
// are refused by the handshake.
func (s *Server) CloseRevoked(revoked func(*x509.Certificate) bool) {
	s.listeners.CloseRevoked(revoked)
}

// Connections yields the open TLS connections of clients. It omits those of the cluster CA
// if Config.CertificateRevoked is nil.
func (s *Server) Connections(yield func(certificate.Connection) bool) { s.listeners.Connections(yield) }

// WildcardAdministrators returns the users with the role root that are connected with an
// outside certificate which does not give them that role, sorted.
func (s *Server) WildcardAdministrators() (users []string) {
	rules := s.config.Machine.Rules()
	for p := range s.listeners.Peers {
		if rules.WithholdsRootRole(auth.Caller(p.Identity)) {
			users = append(users, p.Identity.Name)
		}
	}
	slices.Sort(users)
	return slices.Compact(users)
}

func (s *Server) start() {
	s.startOnce.Do(func() {
		s.networkGRPC.Start()
		s.socketGRPC.Start()
		s.http.Start()
		s.group.Go(func() { s.streams.watchLeader(s.lifetime, s.config.Node) })
		s.group.Go(func() { s.streams.watchFence(s.lifetime, s.config.Machine) })
		s.group.Go(s.sweep)
		s.group.Go(func() { s.teams.quotas.Run(s.lifetime) })
		s.group.Go(func() { s.replica.window.Run(s.lifetime) })
	})
}

// sweepInterval is how often the server checks calls that make no progress.
const sweepInterval = time.Second

// sweepsPerCollection is the number of sweeps in a row that find memory
// scarce, after which a garbage collection releases the responses that gRPC dropped.
const sweepsPerCollection = 10

func (s *Server) sweep() {
	waits := 0
	for range backoff.Ticks(s.lifetime, sweepInterval) {
		s.admission.CountLeases(s.config.Machine.Leases().Len())
		waits++
		if !s.admission.CloseStalled(s.admission.Limits().ReadTimeout) {
			waits = 0
		} else if waits%sweepsPerCollection == 0 {
			runtime.GC()
		}
	}
}

// SetLimits applies new limits, to running requests too. gRPC cannot change the
// message size of a running server, so a larger one starts new gRPC servers.
// The old ones send GOAWAY, which moves clients to the new ones, and exit when
// their last request or stream has finished.
func (s *Server) SetLimits(l Limits) {
	s.limitsMu.Lock()
	defer s.limitsMu.Unlock()
	old := s.replica.limits.Swap(&l)
	s.dispatcher.tracker.Users.Export(l.MetricsUsers)
	if old.WatchProgressInterval != l.WatchProgressInterval {
		s.services.watch.reloadProgressInterval()
	}
	if old.MemoryBytes != l.MemoryBytes {
		s.admission.SetLimits(s.divideMemory(l.MemoryBytes))
	}
	if n := l.MaxRequestBytes + grpcOverheadBytes; n > s.maxMessageBytes {
		s.maxMessageBytes = n
		s.admission.SetMaxMessageBytes(n)
		s.start()
		s.networkGRPC.Replace(s.newNetworkServer(n))
		s.socketGRPC.Replace(s.newSocketServer(n))
		s.http.ReplaceGRPC(s.newGRPC(n, nil))
	}
}

// SetAccessLog makes l record all requests for data from now on; nil stops that.
func (s *Server) SetAccessLog(l *accesslog.Log) { s.recorder.accessLog.Store(l) }

// RestrictAdministration limits administration to the Unix socket, the user root and the
// role root while authentication is off. It may be called at any time.
func (s *Server) RestrictAdministration(rootOnly bool) { s.authorizer.rootOnly.Store(rootOnly) }

// maxJSONBytes is the largest JSON request: twice gRPC's limit, because base64
// makes values a third longer.
func (s *Server) maxJSONBytes() int64 {
	return 2 * int64(s.replica.limits.Load().MaxRequestBytes+grpcOverheadBytes)
}
