// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"sync"
	"time"

	"github.com/cleatd/cleat/daemon/api/listener"
)

// Stop serves every connection that a listener has accepted. The kernel will
// not give these to another process, while connections still queued on a socket
// that systemd holds go to the next process. So Stop closes the listeners, lets
// handshakes finish, and only then tells the gRPC and HTTP servers to finish.
//
//	listeners closed ─ handshakes done ─ HTTP requests finished ─ both servers drain ─ the rest is cut off
//	                   ≤ 1 s             ≤ ½ s                                         after 2 s

const (
	// stopTimeout is how long Stop waits for running requests, unless its
	// context is done earlier.
	stopTimeout = 2 * time.Second
	// handshakeDrainTimeout is the part of stopTimeout that handshakes may
	// take. Connections that have sent nothing get less: no request of theirs
	// is lost.
	handshakeDrainTimeout = stopTimeout / 2
	silentDrainTimeout    = stopTimeout / 4
	// httpDrainTimeout is how long HTTP connections have to finish their request. net/http serves no
	// request that arrives after Shutdown, and the gateway needs gRPC, so both the HTTP and the gRPC
	// server stop only after this wait.
	httpDrainTimeout = stopTimeout / 4
)

// Stop closes the listeners, reports NOT_SERVING to health checks, closes streams
// with Unavailable, serves the connections that were accepted, sends GOAWAY,
// and waits for running requests up to two seconds or until ctx is done. It then
// cancels what is left, and returns when no goroutine of the server runs.
func (s *Server) Stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	s.health.Shutdown()
	s.listeners.Close()
	s.startOnce.Do(func() {}) // waits for a start, or prevents it: no listener needs one now
	s.streams.stop()
	s.teams.rates.Close()
	s.listeners.Drain(ctx, s.silentTimeout, s.handshakeTimeout)
	s.http.Drain(ctx, httpDrainTimeout)

	var stopping sync.WaitGroup
	stopping.Go(func() {
		s.http.Shutdown(ctx)
		s.gateway.Close(ctx)
	})
	stopping.Go(func() { s.metricsHTTP.Shutdown(ctx) })
	for _, g := range []*listener.GRPC{s.networkGRPC, s.socketGRPC} {
		stopping.Go(func() { g.Stop(ctx, s.endLifetime) }) // which wakes handlers that wait for consensus
	}
	stopping.Wait()
	s.endLifetime()
	s.http.Close()
	s.metricsHTTP.Close()
	s.group.Wait()
}
