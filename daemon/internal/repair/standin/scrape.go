// SPDX-License-Identifier: Apache-2.0

package standin

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/net/netutil"

	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/outside"
	"github.com/cleatd/cleat/internal/certificate"
)

// serveNetwork serves the metrics of a corrupt member wherever Prometheus may scrape them.
// All other clients must go on to another member, so their connections are closed.
func (s *StandIn) serveNetwork(run context.Context) {
	metrics := promhttp.HandlerFor(s.tasks.Registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4})
	probes := http.NewServeMux()
	probes.Handle("/metrics", metrics)
	probes.HandleFunc("/livez", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok\n") })
	probes.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "this member is corrupt; run cleatctl status on its machine", http.StatusServiceUnavailable)
	})
	for _, l := range s.tasks.Listeners.Borrow(listen.Metrics) {
		s.serveHTTP(run, l, nil, probes)
	}
	for _, l := range s.tasks.Listeners.Borrow(listen.CA) {
		s.refuseAll(run, l)
	}
	if s.port == nil { // the certificate of a removed member is revoked
		for _, l := range s.tasks.Listeners.Borrow(listen.Client) {
			s.refuseAll(run, l)
		}
		return
	}
	s.tasks.Supervise(run, "outside certificates", s.port.Run)
	for _, l := range s.tasks.Listeners.Borrow(listen.Client) {
		s.serveHTTP(run, l, scrapeTLS(s.port), onlyMetrics(metrics))
	}
}

// maxScrapeConns keeps file descriptors for the repair. Further connections to a listener wait.
const maxScrapeConns = 128

// serveHTTP serves plain HTTP if config is nil.
func (s *StandIn) serveHTTP(run context.Context, l net.Listener, config *tls.Config, handler http.Handler) {
	l = netutil.LimitListener(l, maxScrapeConns)
	if config != nil {
		l = tls.NewListener(l, config)
	}
	web := &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(s.tasks.Log.Handler(), slog.LevelDebug),
	}
	s.tasks.Go(func() { _ = web.Serve(l) }) // returns when the role stops
	s.closeWith(run, web)
}

func (s *StandIn) refuseAll(run context.Context, l net.Listener) {
	s.tasks.Go(func() { closeAll(l.Accept) })
	s.closeWith(run, l)
}

func (s *StandIn) closeWith(run context.Context, c io.Closer) {
	s.tasks.Go(func() {
		<-run.Done()
		_ = c.Close() // a listener has nothing to lose
	})
}

const http1 = "http/1.1"

var errNoScrape = errors.New("a corrupt member serves only metrics")

// scrapeTLS admits the same certificates as the client port of a running member. It knows the
// revocations that the member had saved when it stopped, and those in client-crl-file.
func scrapeTLS(port *outside.Port) *tls.Config {
	configure := port.TLS().GetConfigForClient
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !mayScrape(hello.SupportedProtos) {
			// The client gets no TLS alert, which it might take for the refusal of its certificate.
			return nil, errors.Join(errNoScrape, hello.Conn.Close())
		}
		config, err := configure(hello)
		if err != nil {
			return nil, err
		}
		config.NextProtos = []string{http1}
		verifyOwn := config.VerifyConnection
		config.VerifyConnection = func(state tls.ConnectionState) error {
			err := verifyOwn(state)
			if err != nil {
				_, err = port.Admit(state.PeerCertificates, err)
			}
			return err
		}
		return config, nil
	}}
}

// mayScrape reports whether a client that offers these protocols may be Prometheus. gRPC clients
// offer only HTTP/2. An agent offers MemberProtocol, and forwards HTTP requests to the first
// member that completes the handshake.
func mayScrape(offered []string) bool {
	speaksHTTP1 := len(offered) == 0 || slices.Contains(offered, http1)
	return speaksHTTP1 && !slices.Contains(offered, certificate.MemberProtocol)
}

// onlyMetrics closes the connection of any other request without a response, because clients
// of the JSON gateway may stay with a member that responds. A scrape's connection is closed
// after its response, so that the certificate is checked each time.
func onlyMetrics(metrics http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/metrics" {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Connection", "close")
		metrics.ServeHTTP(w, r)
	})
}
