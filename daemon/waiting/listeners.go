// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/net/netutil"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/accept"
)

const (
	// maxHTTPConns keeps file descriptors for the way out. Further connections to a listener wait.
	maxHTTPConns = 128

	// headerTimeout is how long a client may take to begin its request.
	headerTimeout = 10 * time.Second
)

// serveSocket serves the commands that lead out of the role, and the probes. Requests for data are
// Unavailable, so that applications repeat them until the machine has a cluster.
func (s *Server) serveSocket(run context.Context) {
	s.socket = grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return s.Refusal(codes.Unavailable).Err()
	}))
	RegisterPartial(s.socket, admin.Admin_ServiceDesc, adminServer{role: s}, s.RefuseUnimplemented(codes.FailedPrecondition))
	calls, probes := accept.NewHandoff("grpc"), accept.NewHandoff("http")
	s.tasks.Go(func() { _ = s.socket.Serve(calls) }) // returns at the shutdown
	s.ServeWeb(run, probes, s.probes())
	for _, l := range s.tasks.Listeners.Sockets() {
		borrowed := l.Borrow()
		s.sockets = append(s.sockets, borrowed)
		s.acceptAll(run, borrowed, func(c net.Conn) {
			s.tasks.Go(func() { s.route(run, c, calls, probes) })
		})
	}
}

// route gives a connection to the server of its protocol, if its user may use a member's socket.
func (s *Server) route(run context.Context, c net.Conn, calls, probes *accept.Handoff) {
	user, err := accept.PeerOf(c)
	if err == nil {
		_, err = listen.AuthorizeSocketUser(s.tasks.Listeners.SocketPath(), os.Getuid())(user.UID, user.GIDs)
	}
	if err != nil {
		_ = c.Close() // that is the refusal
		return
	}
	_ = c.SetReadDeadline(time.Now().Add(headerTimeout)) // if this fails, so does the read
	disarm := context.AfterFunc(run, func() { _ = c.Close() })
	http2, replay, err := accept.DetectHTTP2(c)
	disarm()
	_ = c.SetReadDeadline(time.Time{}) // as above
	switch {
	case err != nil:
		_ = c.Close() // the client has sent nothing
	case http2:
		calls.Give(replay)
	default:
		probes.Give(replay)
	}
}

// probes returns the handler of HTTP requests. The process is live, and not ready.
func (s *Server) probes() http.Handler {
	probes := http.NewServeMux()
	probes.Handle("/metrics", promhttp.HandlerFor(s.tasks.Registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	probes.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
	probes.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { // everybody may ask, so it has no details
		http.Error(w, "this machine serves no data; cleatctl status there says why", http.StatusServiceUnavailable)
	})
	return probes
}

// ServeWeb serves HTTP at a listener until it is closed or the role stops.
func (s *Server) ServeWeb(run context.Context, l net.Listener, handler http.Handler) {
	web := &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(s.tasks.Log.Handler(), slog.LevelDebug),
	}
	s.tasks.Go(func() { _ = web.Serve(l) }) // returns only that the listener is closed
	s.closeWith(run, web)
}

// ServeMetrics serves the probes at a metrics listener.
func (s *Server) ServeMetrics(run context.Context, l *listen.Listener) {
	s.ServeWeb(run, Limit(l.Borrow()), s.probes())
}

// Limit bounds the connections of a network listener.
func Limit(l net.Listener) net.Listener { return netutil.LimitListener(l, maxHTTPConns) }

// RefuseAt closes the connections to the network listeners with a name at once, so that their clients
// try another machine. A machine without a cluster has such listeners only if systemd holds them.
func (s *Server) RefuseAt(run context.Context, name string) {
	for _, l := range s.tasks.Listeners.Borrow(name) {
		s.acceptAll(run, l, func(c net.Conn) { _ = c.Close() }) // nothing was sent
	}
}

func (s *Server) acceptAll(run context.Context, l net.Listener, serve func(net.Conn)) {
	warn := func(err error) { s.tasks.Log.Warn("accept failed", "address", l.Addr().String(), "cause", err) }
	s.tasks.Go(func() {
		for {
			c, err := accept.Next(run, l, warn)
			if err != nil { // the role stops
				return
			}
			serve(c)
		}
	})
	s.closeWith(run, l)
}

func (s *Server) closeWith(run context.Context, c io.Closer) {
	s.tasks.Go(func() {
		<-run.Done()
		_ = c.Close() // a listener has nothing to lose
	})
}
