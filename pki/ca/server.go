// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/go-chi/chi/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/internal/inflight"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
)

const (
	// maxBody is enough for a certificate request with a hundred names and an RSA
	// key, in PEM in JSON.
	maxBody = 64 << 10
	// maxHeader is enough for known clients.
	maxHeader = 16 << 10

	// The times for a handshake with a request, for a response, and for an idle
	// connection.
	readTimeout  = 10 * time.Second
	writeTimeout = 45 * time.Second // includes a validation and a commit
	idleTimeout  = 30 * time.Second

	// requestTimeout cancels a handler while its response can still be written, also if
	// smallstep then makes one more call to the ledger, which has a timeout of its own.
	requestTimeout = 30 * time.Second
	healthTimeout  = 2 * time.Second
)

// Config configures a Server.
type Config struct {
	Authority *pki.Authority
	Version   string // of cleat
	Policy    Policy
	// Handlers serve further paths, by prefix.
	Handlers   map[string]http.Handler
	Logger     *slog.Logger          // nil: none
	Registerer prometheus.Registerer // nil: none
}

// Server is the HTTP server of the CA. It is safe for concurrent use.
type Server struct {
	authority *pki.Authority
	embedded  *pki.StepAuthority
	version   string
	log       *slog.Logger
	handler   http.Handler
	limiter   *limiter
	validator *validator
	metrics   metrics

	// policy is the current policy; never nil. Written by New and SetPolicy.
	policy atomic.Pointer[Policy]
}

// New returns a Server. The error is smallstep's.
func New(c Config) (*Server, error) {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Server{authority: c.Authority, version: c.Version, log: c.Logger, metrics: newMetrics(c.Registerer)}
	s.limiter = newLimiter(s.metrics.refused)
	s.validator = &validator{policy: s.currentPolicy, slots: make(chan struct{}, maxFetches), delays: retryDelays, network: systemNetwork{net.DefaultResolver, new(net.Dialer)}}
	s.SetPolicy(c.Policy)
	var err error
	s.embedded, err = c.Authority.NewStepAuthority(func(leaf *x509.Certificate) error { return s.currentPolicy().Names.check(leaf) })
	if err != nil {
		return nil, err
	}
	s.handler = s.routes(c.Handlers)
	return s, nil
}

// SetPolicy replaces the policy for the next requests.
func (s *Server) SetPolicy(p Policy) { s.policy.Store(&p) }

func (s *Server) currentPolicy() *Policy { return s.policy.Load() }

// ServeHTTP serves one request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	s.handler.ServeHTTP(w, r.WithContext(ctx))
}

func (s *Server) routes(more map[string]http.Handler) http.Handler {
	r := chi.NewRouter()
	s.routeStep(r)
	r.Route("/1.0", s.routeStep)
	r.Route("/acme", func(r chi.Router) {
		r.Use(s.requireNames, s.requireSignature, s.acmeContext)
		s.routeACME(r)
	})
	for path, handler := range more {
		r.Mount(path, handler)
	}
	r.NotFound(func(w http.ResponseWriter, r *http.Request) {
		writeError(w, http.StatusNotFound, fmt.Sprintf("the CA's listener does not serve %s; keys and values are served by the client listener", r.URL.Path))
	})
	return http.MaxBytesHandler(s.countResponses(s.limitRate(r)), maxBody)
}

// Serve accepts connections until ctx is done, cancels the requests in progress and
// waits for their handlers. If the listener is closed, it completes the requests
// first.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	var handlers inflight.Calls
	server := s.httpServer(ctx, handlers.Handler(s))
	done := make(chan error, 1)
	go func() { done <- server.Serve(&listener{Listener: l, server: s, config: s.tlsConfig()}) }()
	var err error
	select {
	case <-ctx.Done():
		_ = server.Close() // clients repeat requests that got no response
		err = <-done
	case err = <-done:
		shutdown, cancel := context.WithTimeout(ctx, writeTimeout)
		defer cancel()
		_ = server.Shutdown(shutdown) // returns when ctx is done, or by the server's own timeouts
		_ = server.Close()
	}
	<-handlers.Close()
	if ctx.Err() != nil || errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// Close cancels the renewals and revocations that wait for the ledger, which would delay
// the return of Serve. Later ones fail.
func (s *Server) Close() { s.embedded.Close() }

func (s *Server) httpServer(ctx context.Context, handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: readTimeout, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: idleTimeout,
		MaxHeaderBytes: maxHeader,
		ConnState:      s.trackConnection,
		ErrorLog:       slog.NewLogLogger(s.log.Handler(), slog.LevelDebug), // includes every client's failed handshake
		BaseContext:    func(net.Listener) context.Context { return ctx },
	}
}

func (s *Server) tlsConfig() *tls.Config {
	config := s.authority.CAListenerTLS()
	config.NextProtos = []string{"http/1.1"}
	return config
}

type metrics struct {
	requests *prometheus.CounterVec
	refused  *prometheus.CounterVec
}

// newMetrics registers the metrics; r may be nil.
func newMetrics(r prometheus.Registerer) metrics {
	f := promauto.With(r)
	m := metrics{
		requests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_ca_requests_total",
			Help: "Requests to the CA's HTTP listener, by status class: 2xx, 4xx, 5xx.",
		}, []string{"code"}),
		refused: f.NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_ca_limited_total",
			Help: "Connections and requests that the limits of the CA's HTTP listener refused, by kind: connection, request.",
		}, []string{"what"}),
	}
	for _, what := range []string{"connection", "request"} {
		m.refused.WithLabelValues(what)
	}
	return m
}

// countResponses counts responses, logs internal errors, and records refused requests
// in the audit log.
func (s *Server) countResponses(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		recorder := &response{ResponseWriter: w, code: http.StatusOK}
		next.ServeHTTP(recorder, r)
		s.metrics.requests.WithLabelValues(strconv.Itoa(recorder.code/100) + "xx").Inc()
		if recorder.code >= 500 {
			s.log.Warn("CA request failed", "path", r.URL.Path, "code", recorder.code, "cause", recorder.cause)
		} else if recorder.cause != nil {
			s.authority.AuditDenial(r.Context(), audit.Denial{
				Message: "request refused", Listener: "ca", Reason: pki.ReasonNotGiven, Remote: r.RemoteAddr, Err: fmt.Errorf("%s: %w", r.URL.Path, recorder.cause),
			})
		}
	})
}

// response remembers the status code, and the cause that a handler gave to setCause.
type response struct {
	http.ResponseWriter
	code  int
	cause error
}

// Unwrap gives http.ResponseController the connection.
func (a *response) Unwrap() http.ResponseWriter { return a.ResponseWriter }

func (a *response) WriteHeader(code int) {
	a.code = code
	a.ResponseWriter.WriteHeader(code)
}
