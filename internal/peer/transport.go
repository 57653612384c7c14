// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/tlsconn"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

const (
	raftProtocol = "cleat-raft/1"
	callProtocol = "h2"

	// handshakeTimeout limits how long an unauthenticated connection takes one
	// of maxHandshakes.
	handshakeTimeout = 10 * time.Second
	// maxHandshakes run at once, and maxJoins connections of joining machines
	// are open at once: they are not members yet.
	maxHandshakes = 64
	maxJoins      = 16
)

// Credentials provides the TLS configurations of peer connections:
// *pki.Authority.
type Credentials interface {
	PeerListenerTLS() *tls.Config
	PeerDialTLS(member uint64) *tls.Config
	// Revoked reports whether a certificate was revoked after its handshake.
	Revoked(*x509.Certificate) bool
	// CertificateRejected is called when another member refuses this member's certificate.
	CertificateRejected()
}

// Services handle what other members send. All fields are required unless their
// comment says otherwise.
type Services struct {
	// HandleCall is [raft.Node.HandleCall].
	HandleCall func(ctx context.Context, from uint64, request []byte) ([]byte, error)
	// HandleCheckpoint is [raft.Node.ReceiveCheckpoint].
	HandleCheckpoint func(ctx context.Context, from uint64, state io.Reader) error
	// RegisterMember registers the services that members may call, RegisterJoin
	// those for joining machines.
	RegisterMember, RegisterJoin func(grpc.ServiceRegistrar)

	// Dial opens a TCP connection. If nil, the operating system does.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// OnRefusedConnection logs a refused connection. If nil, the transport logs
	// it.
	OnRefusedConnection func(reason, remote string, err error)
	// OnRemoved is called when another member says that the cluster has removed
	// this one. exchanged is that member's result of WasExchanged. It may be nil.
	OnRemoved func(exchanged bool)
	// WasExchanged reports whether a removed member may join again. If nil, none may.
	WasExchanged func(member uint64) bool
	// Supersedes decides whether a member of the cluster from which this one was
	// recovered is told so. If nil, it is not.
	Supersedes func(cluster, member uint64, remote string) bool
}

// Transport connects this member with the others, in both directions. It
// implements raft.Network, and the raft node closes it. All methods may be
// called concurrently.
type Transport struct {
	log     *slog.Logger
	metrics *metrics
	conns   *connSet

	started      chan struct{} // closed by Start
	credentials  Credentials
	services     Services // Dial is not nil
	memberServer *grpc.Server
	joinServer   *grpc.Server
	refusedBy    chan peerAddress // a member that refused our certificate; buffers one

	raftListener   *accept.Handoff // incoming raft streams
	memberListener *accept.Handoff // incoming gRPC connections of members and of joining machines
	joinListener   *accept.Handoff
	handshakes     chan struct{} // one element for each running handshake

	mu        sync.Mutex
	closing   bool
	listeners []net.Listener
	clients   map[peerAddress]*client
	removed   func(member uint64) bool // see ReleaseRemoved; may be nil

	lifetime    context.Context
	endLifetime context.CancelFunc
	running     sync.WaitGroup
}

var _ raft.Network = (*Transport)(nil)

// New returns a transport that neither accepts nor dials until Start.
func New(log *slog.Logger, registry prometheus.Registerer) *Transport {
	t := &Transport{
		log: log, started: make(chan struct{}), conns: newConnSet(), refusedBy: make(chan peerAddress, 1),
		raftListener:   accept.NewHandoff("peer"),
		memberListener: accept.NewHandoff("peer"),
		joinListener:   accept.NewHandoff("peer"),
		handshakes:     make(chan struct{}, maxHandshakes), clients: map[peerAddress]*client{},
	}
	t.lifetime, t.endLifetime = context.WithCancel(context.Background())
	t.metrics = newMetrics(registry, t.conns)
	return t
}

// Start starts to accept and to dial. Call it once. The listeners are closed
// with the transport.
func (t *Transport) Start(credentials Credentials, s Services, listeners ...net.Listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closing {
		for _, l := range listeners {
			_ = l.Close() // it has accepted nothing yet
		}
		return
	}
	t.credentials, t.services, t.listeners = credentials, s, listeners
	t.memberServer, t.joinServer = newMemberServer(s), newJoinServer(s)
	if t.services.Dial == nil {
		t.services.Dial = dialTCP
	}
	t.running.Go(func() { _ = t.memberServer.Serve(t.memberListener) }) // returns only that the listener was closed
	t.running.Go(func() { _ = t.joinServer.Serve(t.joinListener) })
	t.running.Go(t.replaceConns)
	t.running.Go(t.measureRoundTrips)
	if s.OnRemoved != nil {
		t.running.Go(t.learnRemoval)
	}
	for _, l := range listeners {
		t.running.Go(func() { t.serve(l) })
	}
	close(t.started)
}

// AddListener accepts connections on another listener. Call it after Start. The
// listener is closed with the transport.
func (t *Transport) AddListener(l net.Listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closing {
		_ = l.Close() // it has accepted nothing yet
		return
	}
	t.listeners = append(t.listeners, l)
	t.running.Go(func() { t.serve(l) })
}

// serve accepts connections until the listener is closed. It retries after
// other errors, such as too many open files.
func (t *Transport) serve(l net.Listener) {
	for {
		raw, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			t.log.Warn("accept failed", "err", err)
			if backoff.Sleep(t.lifetime, 100*time.Millisecond) != nil {
				return
			}
			continue
		}
		select {
		case t.handshakes <- struct{}{}:
		case <-t.lifetime.Done():
			_ = raw.Close()
			return
		}
		t.running.Go(func() {
			defer func() { <-t.handshakes }()
			t.handOff(raw)
		})
	}
}

// handOff does the handshake and hands the connection to the server of its
// protocol.
func (t *Transport) handOff(raw net.Conn) {
	ctx, cancel := context.WithTimeout(t.lifetime, handshakeTimeout)
	defer cancel()
	c, err := t.handshake(ctx, raw)
	if err != nil {
		_ = raw.Close() // refused
		if t.lifetime.Err() == nil {
			t.reportRefusal(raw.RemoteAddr().String(), err)
		}
		return
	}
	switch c.protocol {
	case pki.RemovalProtocol:
		t.confirmRemoval(c)
	case pki.RecoveryProtocol:
		t.confirmRecovery(c)
	case raftProtocol:
		t.raftListener.Give(c)
	case callProtocol:
		t.memberListener.Give(c)
	default:
		t.joinListener.Give(c)
	}
}

func (t *Transport) handshake(ctx context.Context, raw net.Conn) (*conn, error) {
	l := &conn{raw: raw, opened: time.Now()}
	config := t.credentials.PeerListenerTLS()
	config.NextProtos = []string{raftProtocol, callProtocol}
	getCertificate := config.GetCertificate
	config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		certificate, err := getCertificate(hello)
		l.limitBy(certificate)
		return certificate, err
	}
	c := tlsconn.Server(raw, config)
	if err := c.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	l.Conn, l.protocol = c, c.ConnectionState().NegotiatedProtocol
	switch l.protocol {
	case pki.RemovalProtocol, pki.RecoveryProtocol:
		return l, nil // not registered: it is closed at once
	case pki.JoinProtocol:
		if t.conns.count(func(l *conn) bool { return l.member == 0 }) >= maxJoins {
			return nil, errTooManyJoins
		}
	case raftProtocol, callProtocol:
		var err error
		l.member, err = pki.MemberOf(c.ConnectionState())
		if err != nil {
			return nil, err
		}
		l.certificate = c.ConnectionState().PeerCertificates[0]
		l.expires = earlier(l.expires, l.certificate.NotAfter)
	default:
		return nil, fmt.Errorf("peer: the member supports neither %s nor %s", raftProtocol, callProtocol)
	}
	return l, t.register(l)
}

var errTooManyJoins = errors.New("peer: too many machines are joining: try again later")

// closeTimeout is how long Close waits until finished responses are sent.
const closeTimeout = 100 * time.Millisecond

// Close closes all listeners and connections. It sends the responses that are
// ready, cancels the running calls, and waits for their handlers, so that the
// caller can then close what those use. A handler must not call it.
func (t *Transport) Close() error {
	err := t.close()
	t.running.Wait()
	return err
}

func (t *Transport) close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closing {
		return nil
	}
	t.closing = true
	t.endLifetime()
	t.raftListener.Close()
	var errs []error
	for _, l := range t.listeners {
		errs = append(errs, l.Close())
	}
	t.conns.close(func(l *conn) bool { return l.protocol == raftProtocol })
	if t.memberServer != nil {
		stopped := make(chan struct{})
		go func() { t.memberServer.GracefulStop(); close(stopped) }()
		select {
		case <-stopped:
		case <-time.After(closeTimeout):
		}
	}
	t.memberListener.Close()
	t.joinListener.Close()
	t.conns.closeAll()
	for _, c := range t.clients {
		errs = append(errs, c.grpc.Close())
	}
	if t.memberServer != nil {
		t.running.Go(t.memberServer.Stop) // it waits for the handlers, which may need mu
		t.running.Go(t.joinServer.Stop)
	}
	return errors.Join(errs...)
}

// CloseRevoked closes the connections of members whose certificates were
// revoked. The handshake refuses new ones.
func (t *Transport) CloseRevoked(revoked func(*x509.Certificate) bool) {
	t.conns.close(func(l *conn) bool { return l.certificate != nil && revoked(l.certificate) })
}

// register adds a connection, and then checks its certificate again:
// CloseRevoked may have run since the handshake.
func (t *Transport) register(c *conn) error {
	if c.member != 0 {
		c.sent = t.metrics.sent.WithLabelValues(hexid.Short(c.member))
		c.received = t.metrics.received.WithLabelValues(hexid.Short(c.member))
	}
	if err := t.conns.add(c); err != nil {
		return err
	}
	if c.certificate != nil && t.credentials.Revoked(c.certificate) {
		_ = c.Close() // nothing was sent
		return errRevoked
	}
	return nil
}

var errRevoked = errors.New("peer: the certificate was revoked, or its member removed")

func (t *Transport) reportRefusal(remote string, err error) {
	reason := cmp.Or(pki.RefusalReason(err), "handshake")
	if errors.Is(err, errRevoked) {
		reason = pki.ReasonRevoked // as in a refusal by the handshake itself
	}
	t.metrics.refused.WithLabelValues(reason).Inc()
	if t.services.OnRefusedConnection != nil {
		t.services.OnRefusedConnection(reason, remote, err)
		return
	}
	t.log.Warn("peer connection refused", "reason", reason, "remote", remote, "err", err)
}
