// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/waiting"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/outside"
)

// serveScrapes serves the metrics of a corrupt member on the client port, where Prometheus may scrape
// them. All other clients must go on to another member, so their connections are closed.
func (s *StandIn) serveScrapes(run context.Context) {
	if s.port == nil { // the certificate of a removed member is revoked
		s.server.RefuseAt(run, listen.Client)
		return
	}
	metrics := promhttp.HandlerFor(s.tasks.Registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4})
	s.tasks.Supervise(run, "outside certificates", s.port.Run)
	for _, l := range s.tasks.Listeners.Borrow(listen.Client) {
		s.server.ServeWeb(run, tls.NewListener(waiting.Limit(l), scrapeTLS(s.port)), onlyMetrics(metrics))
	}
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
