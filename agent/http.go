// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/net/netutil"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/agent/proxy"
	"github.com/cleatd/cleat/internal/accept"
)

// Requests over HTTP/1.1, such as those of etcd's gateway, go to the member as they
// are. /metrics is the agent's own.

type callerKey struct{}

func (a *Agent) newHTTPServer(r *prometheus.Registry) *http.Server {
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(r, promhttp.HandlerOpts{}))
	mux.HandleFunc("/", a.forwardHTTP)
	return &http.Server{
		Handler: refuse(http.NewCrossOriginProtection().Handler(mux)), // websites reach loopback, too
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, callerKey{}, c.(*conn).caller)
		},
		ReadHeaderTimeout: firstByteTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(a.log.Handler(), slog.LevelDebug), // errors of clients
	}
}

// ServeMetrics serves /metrics and /health to everybody who can connect. It returns nil
// when the listener is closed.
func (a *Agent) ServeMetrics(l net.Listener) error {
	unhook := context.AfterFunc(a.lifetime, func() { _ = l.Close() })
	defer unhook()
	err := a.probes.Serve(netutil.LimitListener(l, maxMetricsConns))
	if errors.Is(err, net.ErrClosed) || errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// maxMetricsConns protects the agent's file descriptors. Further connections wait.
const maxMetricsConns = 128

func (a *Agent) newProbeServer(r *prometheus.Registry) *http.Server {
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(r, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.HandleFunc("/health", a.serveHealth)
	return &http.Server{
		Handler: mux, ReadHeaderTimeout: firstByteTimeout, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 16 << 10,
		ErrorLog: slog.NewLogLogger(a.log.Handler(), slog.LevelDebug),
	}
}

// serveHealth reports in etcd's format whether all connections to members are up.
func (a *Agent) serveHealth(w http.ResponseWriter, _ *http.Request) {
	if slices.ContainsFunc(a.Status().Users, func(u UserStatus) bool { return !u.Connected }) {
		http.Error(w, `{"health":"false","reason":"NO MEMBER REACHED"}`, http.StatusServiceUnavailable)
		return
	}
	_, _ = io.WriteString(w, `{"health":"true","reason":""}`) // the client may have disconnected
}

func refuse(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if code, reason := r.Context().Value(callerKey{}).(*caller).httpRefusal(); code != 0 {
			w.Header().Set("Connection", "close")
			http.Error(w, reason, code)
			return
		}
		if !forLoopback(r) {
			http.Error(w, "cleat: use 127.0.0.1 or localhost as the host", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// httpRefusal returns status 0 if the caller may use HTTP. No route is translated for a tenant.
func (c *caller) httpRefusal() (code int, reason string) {
	switch {
	case c.refusal != nil:
		return http.StatusForbidden, c.refusal.Error()
	case c.overBudget:
		return http.StatusTooManyRequests, status.Convert(proxy.ErrMemory).Message()
	case c.rule.Namespace != "":
		return http.StatusForbidden, "cleat: a namespace is reached with gRPC only"
	}
	return 0, ""
}

// forLoopback refuses requests from a website whose name resolves to this machine (DNS
// rebinding): over TCP the host must be a loopback address. The Unix socket accepts any.
func forLoopback(r *http.Request) bool {
	if r.Context().Value(callerKey{}).(*caller).peer != nil {
		return true
	}
	return accept.HostIP(r.Host).IsLoopback()
}

func (a *Agent) forwardHTTP(w http.ResponseWriter, r *http.Request) {
	from := r.Context().Value(callerKey{}).(*caller)
	i := a.identity(from.rule.User)
	if i == nil {
		http.Error(w, "cleat: this agent has no identity for you any more", http.StatusForbidden)
		return
	}
	i.gateway.ServeHTTP(w, r)
}

// newGateway forwards to the nearest member, over connections of its own.
func (i *identity) newGateway() *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			// Connections are pooled by host, so those of a replaced link are not used again.
			r.Out.URL.Scheme, r.Out.URL.Host = "https", "cleat-"+strconv.FormatUint(i.upstream.generation.Load(), 10)
		},
		Transport: &http.Transport{
			DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				ctx, cancel := context.WithTimeout(ctx, reconnectTimeout)
				defer cancel()
				won, err := dialNearest(ctx, i.upstream.candidates(), i.upstream.guarded(ctx, "http/1.1"), nil)
				if err != nil {
					return nil, err
				}
				return respondingConn{won.Conn, &i.agent.responded}, nil
			},
			IdleConnTimeout:    time.Minute,
			DisableCompression: true,
		},
		FlushInterval: -1, // watches are streams
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, "cleat: no response from a member: "+err.Error(), http.StatusBadGateway)
		},
		ErrorLog: slog.NewLogLogger(i.agent.log.Handler(), slog.LevelDebug),
	}
}

// answerConn records that a member has responded over HTTP, so that cached reads over gRPC are
// not older.
type respondingConn struct {
	net.Conn
	responded *proxy.Answered
}

func (c respondingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.responded.NoteUnknown()
	}
	return n, err
}
