// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/net/netutil"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
	"github.com/cleatd/cleat/internal/accept"
)

// JSON requests become gRPC calls of the caller's proxy. The agent serves all other paths
// itself, so its one connection to a member is the only way there.

type connKey struct{}

func connOf(r *http.Request) *conn { return r.Context().Value(connKey{}).(*conn) }

func (a *Agent) newHTTPServer(r *prometheus.Registry, version string) *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("/v3/", a.serveJSON)
	mux.HandleFunc("/v3beta/", a.serveJSON)
	mux.HandleFunc("/version", func(w http.ResponseWriter, _ *http.Request) { jsonapi.WriteVersion(w, version) })
	mux.Handle("/metrics", refuseTenants(promhttp.HandlerFor(r, promhttp.HandlerOpts{})))
	a.addProbes(mux, func(r *http.Request) []string { return []string{connOf(r).caller.rule.User} })
	return &http.Server{
		Handler: refuse(http.NewCrossOriginProtection().Handler(mux)), // websites reach loopback, too
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, c.(*conn))
		},
		ReadHeaderTimeout: firstByteTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(a.log.Handler(), slog.LevelDebug), // errors of clients
	}
}

func (a *Agent) serveJSON(w http.ResponseWriter, r *http.Request) {
	c := connOf(r).json
	if c.Stale() {
		w.Header().Set("Connection", "close")
	}
	a.json.Serve(w, r, c.Begin)
}

// ServeMetrics serves /metrics and the health checks to everybody who can connect. It returns nil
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
	a.addProbes(mux, func(*http.Request) []string {
		a.mu.Lock()
		defer a.mu.Unlock()
		return slices.Collect(maps.Keys(a.identities))
	})
	return &http.Server{
		Handler: mux, ReadHeaderTimeout: firstByteTimeout, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 16 << 10,
		ErrorLog: slog.NewLogLogger(a.log.Handler(), slog.LevelDebug),
	}
}

// addProbes adds etcd's health checks. They ask the member of each of the request's users.
func (a *Agent) addProbes(mux *http.ServeMux, users func(*http.Request) []string) {
	mux.HandleFunc("/health", func(w http.ResponseWriter, r *http.Request) {
		if problem := a.probe(r.Context(), users(r), r.URL.Query().Get("serializable") != "true"); problem != "" {
			http.Error(w, `{"health":"false","reason":"`+problem+`"}`, http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, `{"health":"true","reason":""}`) // the client may have disconnected
	})
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		if problem := a.probe(r.Context(), users(r), true); problem != "" {
			http.Error(w, problem, http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n") // likewise
	})
	// A restart of the agent would not help against a fault of the members.
	mux.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
}

func refuse(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if code, reason := connOf(r).caller.httpRefusal(); code != 0 {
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

// httpRefusal returns status 0 if the caller may use HTTP.
func (c *caller) httpRefusal() (code int, reason string) {
	switch {
	case c.refusal != nil:
		return http.StatusForbidden, c.refusal.Error()
	case c.overBudget:
		return http.StatusTooManyRequests, status.Convert(proxy.ErrMemory).Message()
	}
	return 0, ""
}

// refuseTenants guards a path that shows other users.
func refuseTenants(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if connOf(r).caller.rule.Namespace != "" {
			http.Error(w, "cleat: "+r.URL.Path+" concerns more than your namespace: ask an administrator", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// forLoopback refuses requests from a website whose name resolves to this machine (DNS
// rebinding): over TCP the host must be a loopback address. It may be missing, as in HAProxy's
// health check, because a browser always sends one. The Unix socket accepts any.
func forLoopback(r *http.Request) bool {
	return connOf(r).caller.peer != nil || r.Host == "" || accept.HostIP(r.Host).IsLoopback()
}
