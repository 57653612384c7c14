// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/api/internal/admission"
)

// Stop answers every connection that a listener has accepted. The kernel will
// not give these to another process, while connections still queued on a socket
// that systemd holds go to the next process. So Stop closes the listeners, lets
// handshakes finish, and only then tells the gRPC and HTTP servers to finish.
//
//	listeners closed ─ handshakes done ─ HTTP requests answered ─ both servers drain ─ the rest is cut off
//	                   ≤ 1 s             ≤ ½ s                                         after 2 s

const (
	// stopTimeout is how long Stop waits for running requests, unless its
	// context ends earlier.
	stopTimeout = 2 * time.Second
	// handshakeDrainTimeout is the part of stopTimeout that handshakes may
	// take. Connections that have sent nothing get less: no request of theirs
	// is lost.
	handshakeDrainTimeout = stopTimeout / 2
	silentDrainTimeout    = stopTimeout / 4
	// httpDrainTimeout is how long HTTP connections have to finish their
	// request. net/http serves no request that arrives after Shutdown, and the
	// gateway needs gRPC, so both wait for them first.
	httpDrainTimeout = stopTimeout / 4
)

// handshakes are the connections that a listener has accepted and no server has
// taken over yet.
type handshakes struct {
	acceptLoops sync.WaitGroup // added to under Server.mu, until it is stopped
	running     sync.WaitGroup // connections; added to by an accept loop
	// pendingHTTP are the connections handed to the HTTP server that it has not
	// accepted yet. Added to while their handshake runs.
	pendingHTTP sync.WaitGroup

	silent, all            context.Context // silent ends for connections that have sent nothing, all for every connection
	endSilent, endAll      context.CancelFunc
	silentTimeout, timeout time.Duration // fields, so that tests can allow more
}

func (h *handshakes) init(base context.Context) {
	h.all, h.endAll = context.WithCancel(base)
	h.silent, h.endSilent = context.WithCancel(h.all)
	h.silentTimeout, h.timeout = silentDrainTimeout, handshakeDrainTimeout
}

// drain returns when no handshake is running. The listeners must be closed.
func (h *handshakes) drain(ctx context.Context) {
	silent, all := time.AfterFunc(h.silentTimeout, h.endSilent), time.AfterFunc(h.timeout, h.endAll)
	defer silent.Stop()
	defer all.Stop()
	defer context.AfterFunc(ctx, h.endAll)()
	h.acceptLoops.Wait()
	h.running.Wait()
	h.pendingHTTP.Wait()
}

// Stop closes the listeners, reports NOT_SERVING to health checks, ends streams
// with Unavailable, answers the connections that were accepted, sends GOAWAY,
// and waits for running requests up to two seconds or until ctx ends. It then
// cancels what is left, and returns when no goroutine of the server runs.
func (s *Server) Stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	s.health.Shutdown()
	s.mu.Lock()
	s.stopped = true
	for _, l := range s.listeners {
		_ = l.Close() // an inherited listener may be closed already
	}
	servers := append(slices.Clone(s.draining), s.networkGRPC.Load(), s.socketGRPC.Load())
	s.mu.Unlock()
	s.streams.stop()
	s.handshakes.drain(ctx)
	s.httpServer.SetKeepAlivesEnabled(false) // the server closes each connection after its response
	s.httpRequests.wait(ctx, httpDrainTimeout)

	var stopping sync.WaitGroup
	stopping.Go(func() {
		stopHTTP(ctx, s.httpServer)
		s.gateway.Close(ctx)
	})
	stopping.Go(func() { stopHTTP(ctx, s.metricsListener.http) })
	for _, g := range servers {
		stopping.Go(func() { s.stopGRPC(ctx, g) })
	}
	stopping.Wait()
	s.endLifetime()
	for _, g := range servers {
		_ = g.listener.Close() // never fails
	}
	_ = s.httpListener.Close() // never fails
	s.group.Wait()
}

// stopHTTP drains an HTTP server, and closes its connections when ctx ends.
func stopHTTP(ctx context.Context, h *http.Server) {
	if err := h.Shutdown(ctx); err != nil {
		_ = h.Close() // their time is over
	}
}

// stopGRPC drains a gRPC server, and cancels its requests when ctx ends.
func (s *Server) stopGRPC(ctx context.Context, g *serverHandle) {
	done := make(chan struct{})
	go func() {
		g.close()
		close(done)
	}()
	select {
	case <-done:
		return
	case <-ctx.Done():
	}
	s.endLifetime() // wakes handlers that wait for consensus
	g.Stop()
	<-done
}

// handOffHTTP hands a connection to the HTTP server.
func (s *Server) handOffHTTP(c *admission.Conn) {
	s.handshakes.pendingHTTP.Add(1)
	c.OnServed = sync.OnceFunc(s.handshakes.pendingHTTP.Done)
	s.httpListener.Give(c)
}

// activeRequests are the HTTP connections that are new or have a request
// running.
type activeRequests struct {
	mu    sync.Mutex // guards the fields below
	conns map[net.Conn]bool
	idle  chan struct{} // closed when no connection is left; nil: nobody waits
}

// track is the HTTP server's ConnState hook.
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

// wait returns when no request is running, or after the timeout.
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
