// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"time"

	"golang.org/x/net/netutil"
	"google.golang.org/grpc"
)

// The metrics listener serves probes and scrapers, which show no client
// certificate: kubelet, load balancers, simple monitoring. It speaks plain HTTP
// and has servers of its own, so nothing but health and metrics can be reached
// through it.

// Anybody may connect to the metrics listener, so these limits protect the
// member's file descriptors, CPU time and memory. Further connections wait.
const (
	maxMetricsConns   = 128
	maxMetricsStreams = 8 // of one HTTP/2 connection
)

// Metrics is the server behind all metrics listeners.
type Metrics struct {
	http *httpServer
	grpc *grpc.Server // gets its requests from http
}

// NewMetrics returns a server that passes gRPC requests to health, and all others to
// handler.
func NewMetrics(health *grpc.Server, handler http.Handler, log *slog.Logger) *Metrics {
	return &Metrics{grpc: health, http: newHTTPServer(&http.Server{
		Handler:           dispatchGRPC(func() *grpc.Server { return health }, handler),
		Protocols:         plainProtocols(),
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxMetricsStreams},
		ReadHeaderTimeout: handshakeTimeout,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug), // errors of clients
	})}
}

// Shutdown waits for running requests, and closes their connections when ctx is done.
func (m *Metrics) Shutdown(ctx context.Context) { m.http.shutdown(ctx) }

// Close is called after Shutdown. It cancels the handlers and waits for them.
func (m *Metrics) Close() {
	m.grpc.Stop()
	m.http.stopHandlers()
}

// ServeMetrics serves a metrics listener until Close, and then returns nil.
func (g *Group) ServeMetrics(l net.Listener) error {
	if !g.addListener(l) {
		return nil
	}
	defer g.acceptLoops.Done()
	err := g.config.Metrics.http.Serve(netutil.LimitListener(l, maxMetricsConns))
	if g.Closed() || errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}
