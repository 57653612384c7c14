// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
)

// HTTP is the server of all connections that are not for gRPC alone. Its methods may be
// called concurrently.
type HTTP struct {
	server   *httpServer
	listener *accept.Handoff
	log      *slog.Logger
	serving  sync.WaitGroup
	pending  sync.WaitGroup // connections handed off and not yet accepted; added to during their handshakes
	requests activeRequests
	grpc     atomic.Pointer[grpc.Server] // the current server, which is the last element of all; written under mu

	mu     sync.Mutex // guards the fields below
	all    []*grpc.Server
	closed bool
}

// NewHTTP returns a server that passes gRPC requests to g, and all others to handler. It
// detects HTTP/2 by the preface, since the listener has removed TLS.
func NewHTTP(g *grpc.Server, handler http.Handler, log *slog.Logger) *HTTP {
	h := &HTTP{listener: accept.NewHandoff("http"), log: log}
	h.ReplaceGRPC(g)
	// Browsers present the user's certificate to requests from any website.
	ownSite := http.NewCrossOriginProtection()
	h.server = newHTTPServer(&http.Server{
		Handler:           refuseUnauthorized(refuseRebinding(closeDraining(ownSite.Handler(dispatchGRPC(h.grpc.Load, handler))))),
		Protocols:         plainProtocols(),
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxConcurrentStreams},
		ConnContext:       admission.WithPeer,
		ConnState:         h.requests.track,
		ReadHeaderTimeout: handshakeTimeout,
		MaxHeaderBytes:    MaxHeaderBytes,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug), // errors of clients
	})
	return h
}

// Start is called at most once.
func (h *HTTP) Start() {
	h.serving.Go(func() {
		if err := h.server.Serve(h.listener); !errors.Is(err, http.ErrServerClosed) {
			h.log.Error("server exited unexpectedly", "server", "http", "err", err)
		}
	})
}

func (h *HTTP) handOff(c *admission.Conn) {
	h.pending.Add(1)
	c.OnServed = sync.OnceFunc(h.pending.Done)
	h.listener.Give(c)
}

// ReplaceGRPC sends new requests to the next gRPC server. The current one
// finishes its own: it has no connections that would have to move.
func (h *HTTP) ReplaceGRPC(next *grpc.Server) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return
	}
	h.grpc.Store(next)
	h.all = append(h.all, next)
}

// Drain is called after [Group.Drain]. It gives each connection up to timeout to finish
// its request.
func (h *HTTP) Drain(ctx context.Context, timeout time.Duration) {
	h.pending.Wait()
	h.server.SetKeepAlivesEnabled(false) // the server closes each connection after its response
	h.requests.wait(ctx, timeout)
}

// Shutdown waits for running requests, and closes their connections when ctx is done.
func (h *HTTP) Shutdown(ctx context.Context) { h.server.shutdown(ctx) }

// Close is called after Shutdown. It cancels the handlers and waits for them.
func (h *HTTP) Close() {
	h.mu.Lock()
	h.closed = true
	all := h.all
	h.mu.Unlock()
	_ = h.listener.Close() // never fails
	for _, g := range all {
		g.Stop() // GracefulStop panics on requests that came through net/http
	}
	h.serving.Wait()
	h.server.stopHandlers()
}

func plainProtocols() *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(true)
	p.SetUnencryptedHTTP2(true)
	return p
}

// refuseUnauthorized returns their refusal to callers who were accepted only
// for this.
func refuseUnauthorized(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if from, err := admission.HTTPPeerOf(r.Context()); err != nil {
			text := err.Error()
			if from != nil {
				text = status.Convert(err).Message()
			}
			http.Error(w, text, http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// dispatchGRPC passes gRPC requests over HTTP/2 to the current gRPC server, and
// all others to next. One connection may carry both.
func dispatchGRPC(current func() *grpc.Server, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
			if from, err := admission.HTTPPeerOf(r.Context()); err == nil {
				var held *admission.Holding
				r, held = admission.MeterGRPCBody(r, from) // gRPC buffers a request before its handler sees it
				defer held.Close()
			}
			current().ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// activeRequests are the HTTP connections that are new or have a request
// running.
type activeRequests struct {
	mu    sync.Mutex // guards the fields below
	conns map[net.Conn]bool
	idle  chan struct{} // closed when no connection is left; nil: nobody waits
}

func (a *activeRequests) track(c net.Conn, state http.ConnState) {
	a.mu.Lock()
	if state == http.StateNew || state == http.StateActive {
		if a.conns == nil {
			a.conns = make(map[net.Conn]bool)
		}
		a.conns[c] = true
	} else {
		delete(a.conns, c)
	}
	if len(a.conns) == 0 && a.idle != nil {
		close(a.idle)
		a.idle = nil
	}
	a.mu.Unlock()
	if accepted, ok := c.(*admission.Conn); ok && accepted.OnServed != nil {
		accepted.OnServed()
	}
}

func (a *activeRequests) wait(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	a.mu.Lock()
	if len(a.conns) == 0 {
		a.mu.Unlock()
		return
	}
	if a.idle == nil {
		a.idle = make(chan struct{})
	}
	idle := a.idle
	a.mu.Unlock()
	select {
	case <-idle:
	case <-ctx.Done():
	}
}
