// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
)

// maxConcurrentStreams limits the streams and requests of one connection. An
// idle stream costs about 10 KB.
const maxConcurrentStreams = 16 << 10

// MaxHeaderBytes limits the headers of a request, and gRPC's metadata.
const MaxHeaderBytes = 64 << 10

// ServerOptions returns the options of a gRPC server that concern its connections.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.MaxHeaderListSize(MaxHeaderBytes),
		// Clients multiplex all their watches and requests over one connection
		// and rely on etcd having no limit. Streams beyond this one wait in the
		// client.
		grpc.MaxConcurrentStreams(maxConcurrentStreams),
		// etcd's defaults: a client that pings more often gets GOAWAY.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 2 * time.Hour, Timeout: 20 * time.Second}),
		// The listener has done the handshake; only the HTTP/2 preface is left.
		grpc.ConnectionTimeout(handshakeTimeout),
		// Handlers must return before Stop closes what they use.
		grpc.WaitForHandlers(true),
	}
}

// GRPC is a gRPC server that can be replaced while it serves. Its methods may be
// called concurrently.
type GRPC struct {
	name  string
	log   *slog.Logger
	group sync.WaitGroup

	mu       sync.Mutex      // guards the fields below
	current  *serverHandle   // gets new connections
	draining []*serverHandle // replaced servers that still have connections
	stopped  bool
}

// NewGRPC returns one that is not started. The name is for the log.
func NewGRPC(name string, server *grpc.Server, log *slog.Logger) *GRPC {
	return &GRPC{name: name, log: log, current: newServerHandle(name, server)}
}

// Start is called at most once, and before Replace.
func (g *GRPC) Start() { g.serve(g.current) }

func (g *GRPC) serve(h *serverHandle) {
	g.group.Go(func() {
		err := h.Serve(h.listener)
		g.mu.Lock()
		expected := g.stopped || h != g.current
		g.mu.Unlock()
		if !expected {
			g.log.Error("server exited unexpectedly", "server", g.name, "err", err)
		}
	})
}

// HandOff passes a connection to the current server.
func (g *GRPC) HandOff(c *admission.Conn) {
	g.mu.Lock()
	if g.stopped {
		g.mu.Unlock()
		_ = c.Close() // only the gateway's own connections come this late
		return
	}
	h := g.current
	h.pending.Add(1)
	g.mu.Unlock()
	c.OnServed = sync.OnceFunc(h.pending.Done)
	c.Conn = h.opening.Add(c.Conn)
	h.listener.Give(c)
}

// Replace sends new connections to the next server, and drains the current one.
func (g *GRPC) Replace(server *grpc.Server) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.stopped {
		return
	}
	old := g.current
	g.current = newServerHandle(g.name, server)
	g.serve(g.current)
	g.draining = append(g.draining, old)
	g.group.Go(func() {
		old.drain()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.draining = slices.DeleteFunc(g.draining, func(h *serverHandle) bool { return h == old })
	})
}

// Servers returns the current server, followed by those that are still draining.
func (g *GRPC) Servers() []*grpc.Server {
	g.mu.Lock()
	defer g.mu.Unlock()
	servers := []*grpc.Server{g.current.Server}
	for _, h := range g.draining {
		servers = append(servers, h.Server)
	}
	return servers
}

// Stop drains all servers. If ctx is done first, it calls interrupt, which must wake the
// handlers that ignore their contexts, and cancels the requests.
func (g *GRPC) Stop(ctx context.Context, interrupt func()) {
	g.mu.Lock()
	g.stopped = true
	servers := append(slices.Clone(g.draining), g.current)
	g.mu.Unlock()
	var stopping sync.WaitGroup
	for _, h := range servers {
		stopping.Go(func() {
			h.stop(ctx, interrupt)
			_ = h.listener.Close() // never fails
		})
	}
	stopping.Wait()
	g.group.Wait()
}

// serverHandle is a gRPC server with the listener that feeds it.
type serverHandle struct {
	*grpc.Server
	listener *accept.Handoff
	opening  *accept.Handshakes
	// pending counts the connections that were handed off and that gRPC has not
	// accepted yet. It is added to under GRPC.mu, never after drain has begun.
	pending sync.WaitGroup
}

func newServerHandle(name string, server *grpc.Server) *serverHandle {
	return &serverHandle{Server: server, listener: accept.NewHandoff(name), opening: accept.NewHandshakes()}
}

// drain sends GOAWAY to all connections and returns when the last is closed.
// gRPC would close connections that it has not accepted yet, so drain waits for
// them first.
func (h *serverHandle) drain() {
	h.pending.Wait()
	h.opening.Drain(h.GracefulStop)
}

func (h *serverHandle) stop(ctx context.Context, interrupt func()) {
	done := make(chan struct{})
	go func() {
		h.drain()
		close(done)
	}()
	select {
	case <-done:
		return
	case <-ctx.Done():
	}
	interrupt()
	h.opening.Abort()
	h.Stop()
	<-done
}
