// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"net/http"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
)

// Limits for unauthenticated clients. A client is one IPv4 address or one IPv6 /64
// network, which usually belongs to one customer.
const (
	maxConnections          = 1024 // at once
	maxConnectionsPerClient = 64

	handshakesPerCore   = 50 // per second and core; they take about 4 % of it
	handshakesPerClient = 20 // per second
	requestsPerClient   = 20
	writesPerClient     = 5 // POST requests per second

	clientBurst = 10              // seconds of a client's rate that may come at once
	totalBurst  = 2               // seconds of the total rate that may come at once
	clientTTL   = 2 * time.Minute // after which an idle client is forgotten
	maxClients  = 1 << 16         // that are remembered
)

// newBucket returns a full token bucket that holds the tokens of that many seconds.
func newBucket(perSecond, seconds int) *rate.Limiter {
	return rate.NewLimiter(rate.Limit(perSecond), perSecond*seconds)
}

type clientUsage struct {
	connections                  int
	handshakes, requests, writes *rate.Limiter
	lastHandshake                time.Time
}

// limiter bounds connections, handshakes and requests.
type limiter struct {
	slots   chan struct{} // holds one for each handshake that is being computed
	refused *prometheus.CounterVec
	idle    sync.Map // idle connections: *clientConn -> *x509.Certificate (connections.go)

	mu          sync.Mutex
	connections int                         // under mu
	handshakes  *rate.Limiter               // under mu
	clients     map[netip.Addr]*clientUsage // under mu
	swept       time.Time                   // under mu
}

func newLimiter(refused *prometheus.CounterVec) *limiter {
	return &limiter{
		slots: make(chan struct{}, max(1, cores()/4)), refused: refused,
		handshakes: newBucket(handshakesPerCore*cores(), totalBurst),
		clients:    make(map[netip.Addr]*clientUsage),
	}
}

// clientLocked returns the state of a client, or nil if there are too many clients.
func (l *limiter) clientLocked(from netip.Addr, now time.Time) *clientUsage {
	if now.Sub(l.swept) > clientTTL {
		l.swept = now
		for address, usage := range l.clients {
			if usage.connections == 0 && now.Sub(usage.lastHandshake) > clientTTL {
				delete(l.clients, address)
			}
		}
	}
	usage := l.clients[from]
	if usage == nil && len(l.clients) < maxClients {
		usage = &clientUsage{
			handshakes: newBucket(handshakesPerClient, clientBurst),
			requests:   newBucket(requestsPerClient, clientBurst),
			writes:     newBucket(writesPerClient, clientBurst),
		}
		l.clients[from] = usage
	}
	return usage
}

func (l *limiter) admit(from netip.Addr, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	usage := l.clientLocked(from, now)
	hasRoom := l.connections < maxConnections && usage != nil && usage.connections < maxConnectionsPerClient
	if hasRoom {
		usage.lastHandshake = now
	}
	if !hasRoom || !usage.handshakes.AllowN(now, 1) || !l.handshakes.AllowN(now, 1) {
		l.refused.WithLabelValues("connection").Inc()
		return false
	}
	l.connections++
	usage.connections++
	return true
}

func (l *limiter) release(from netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.connections--
	if usage := l.clients[from]; usage != nil {
		usage.connections--
	}
}

func (l *limiter) allowRequest(from netip.Addr, writes bool, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	usage := l.clientLocked(from, now)
	if usage == nil || !usage.requests.AllowN(now, 1) || writes && !usage.writes.AllowN(now, 1) {
		l.refused.WithLabelValues("request").Inc()
		return false
	}
	return true
}

func addressOf(text string) netip.Addr {
	at, err := netip.ParseAddrPort(text)
	if err != nil {
		return netip.Addr{} // not a network connection: all of them share one limit
	}
	address := at.Addr().Unmap().WithZone("")
	if address.Is6() {
		if whole, err := address.Prefix(64); err == nil {
			return whole.Addr()
		}
	}
	return address
}

func (s *Server) limitRate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !s.limiter.allowRequest(addressOf(r.RemoteAddr), r.Method == http.MethodPost, time.Now()) {
			w.Header().Set("Retry-After", "5")
			writeProblem(w, http.StatusTooManyRequests, "rateLimited", "too many requests from this address; try again in five seconds")
			return
		}
		next.ServeHTTP(w, r)
	})
}

func cores() int { return min(runtime.GOMAXPROCS(0), runtime.NumCPU()) }
