// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"crypto/x509"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/state"
)

// Config configures a [Group]. All fields are required unless their comment says
// otherwise.
type Config struct {
	NetworkGRPC, SocketGRPC *GRPC
	HTTP                    *HTTP
	Metrics                 *Metrics
	Admission               *admission.Controller

	// Refusal returns why gRPC connections over TLS are turned away now, or nil.
	// AwaitRefusal first waits until that is decided.
	Refusal      func() error
	AwaitRefusal func(context.Context) error

	// These five are as in api.Config. All but the first may be nil.
	AuthorizeSocketUser func(uid uint32, gids []uint32) (state.Identity, error)
	CertificateRevoked  func(*x509.Certificate) bool
	AdmitOutside        func(presented []*x509.Certificate, refused error) (*certificate.Client, error)
	OnRefusedConnection func(reason, remote string, err error)
	LoopbackUser        func(local net.Addr) string

	Logger     *slog.Logger
	Registerer prometheus.Registerer // nil: metrics are not registered
}

// Group is a server's listeners, with the connections that they have accepted and no
// server has taken over yet. Its methods may be called concurrently.
type Group struct {
	config        Config
	lifetime      context.Context
	tlsConns      sync.Map // *admission.Conn to tlsConn
	tlsRefused    *prometheus.CounterVec
	socketRefused prometheus.Counter
	localConns    sync.Map      // *localConn to nil
	localChanges  atomic.Uint64 // the calls of RecheckLocal
	idle          accept.Limit
	warnings      rate.Sometimes // of callers that the socket refuses

	acceptLoops sync.WaitGroup // added to under mu, until closed
	handshakes  sync.WaitGroup // added to by an accept loop

	// Drain cancels the context silent to close the connections that have sent nothing, and the
	// context all to abort every handshake.
	silent, all             context.Context
	cancelSilent, cancelAll context.CancelFunc

	mu        sync.Mutex // guards the fields below
	listeners []net.Listener
	closed    bool
}

// NewGroup returns a group without listeners. Handshakes are canceled with lifetime at
// the latest.
func NewGroup(lifetime context.Context, c Config) *Group {
	g := &Group{
		config: c, lifetime: lifetime, warnings: rate.Sometimes{Interval: refusalLogInterval},
		tlsRefused: promauto.With(c.Registerer).NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_tls_refused_total", Help: "Connections refused by the TLS listeners, by reason.",
		}, []string{"reason"}),
		socketRefused: promauto.With(c.Registerer).NewCounter(prometheus.CounterOpts{
			Name: "cleat_socket_refused_total", Help: "Connections refused at the Unix socket.",
		}),
	}
	g.all, g.cancelAll = context.WithCancel(lifetime)
	g.silent, g.cancelSilent = context.WithCancel(g.all)
	return g
}

// serve accepts connections and does each handshake in its own goroutine, so
// that a slow client delays nobody.
func (g *Group) serve(l net.Listener, admit func(net.Conn)) error {
	if !g.addListener(l) {
		return nil
	}
	defer g.acceptLoops.Done()
	defer l.Close()
	slots := make(chan struct{}, maxHandshakes)
	warn := func(err error) { g.config.Logger.Warn("accept failed", "address", l.Addr().String(), "err", err) }
	for {
		c, err := accept.Next(g.lifetime, l, warn)
		if err != nil {
			if g.Closed() {
				return nil
			}
			return err
		}
		slots <- struct{}{}
		g.handshakes.Go(func() {
			defer func() { <-slots }()
			admit(c)
		})
	}
}

const (
	// maxHandshakes limits the handshakes that one listener runs at once.
	// Further connections wait in the kernel's queue.
	maxHandshakes = 512
	// handshakeTimeout also limits the time until the first bytes arrive.
	handshakeTimeout = 10 * time.Second
)

// addListener registers a listener so that Close can close it. After Close it
// closes the listener and returns false.
func (g *Group) addListener(l net.Listener) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		_ = l.Close() // it has accepted nothing yet
		return false
	}
	g.acceptLoops.Add(1)
	g.listeners = append(g.listeners, l)
	return true
}

// Close closes the listeners, and any that are passed to the group later.
func (g *Group) Close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	for _, l := range g.listeners {
		_ = l.Close() // an inherited listener may be closed already
	}
}

// Closed reports whether Close was called.
func (g *Group) Closed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.closed
}

// Drain is called after Close, and returns when no handshake is running. It closes
// connections that have sent nothing after silentTimeout, and the others after timeout
// or when ctx is done.
func (g *Group) Drain(ctx context.Context, silentTimeout, timeout time.Duration) {
	silent, all := time.AfterFunc(silentTimeout, g.cancelSilent), time.AfterFunc(timeout, g.cancelAll)
	defer silent.Stop()
	defer all.Stop()
	defer context.AfterFunc(ctx, g.cancelAll)()
	g.acceptLoops.Wait()
	g.handshakes.Wait()
}
