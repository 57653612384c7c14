// SPDX-License-Identifier: Apache-2.0

package api

import (
	"expvar"
	"fmt"
	"net/http"
	"net/http/pprof"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
	"github.com/cleatd/cleat/daemon/api/listener"
)

// The versions of the etcd whose API this is. ClusterVersion is also exported as a metric.
const ClusterVersion, storageVersion = jsonapi.ClusterVersion, jsonapi.StorageVersion

func (s *Server) newHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/v3/", s.gateway)
	mux.Handle("/v3beta/", s.gateway)
	mux.HandleFunc("/health", s.probes.serveHealth)
	mux.HandleFunc("/version", s.serveVersion)
	if s.config.Gatherer != nil {
		mux.HandleFunc("/metrics", func(w http.ResponseWriter, r *http.Request) {
			s.metricsHandler(func() []*admin.LimitUse { return s.scrapedLimits(r) }, 0).ServeHTTP(w, r)
		})
	}
	s.probes.addProbes(mux)
	addDebug(mux)
	return s.replica.confineLocal(mux)
}

// maxScrapes limits the concurrent requests for /metrics at the metrics listener.
// Further ones get 503.
const maxScrapes = 4

// newMetricsServer returns the server of the metrics listeners, which has only health
// checks and metrics.
func (s *Server) newMetricsServer() *listener.Metrics {
	g := grpc.NewServer(grpc.WaitForHandlers(true), grpc.MaxRecvMsgSize(4<<10), grpc.StreamInterceptor(s.streams.intercept))
	healthpb.RegisterHealthServer(g, s.health)
	mux := http.NewServeMux()
	mux.HandleFunc("/health", s.probes.serveHealth)
	s.probes.addProbes(mux)
	if s.config.Gatherer != nil {
		mux.Handle("/metrics", s.metricsHandler(s.ReportedLimits, maxScrapes))
	}
	return listener.NewMetrics(g, mux, s.config.Logger)
}

func (s *Server) serveVersion(w http.ResponseWriter, r *http.Request) {
	if !requireGet(w, r) {
		return
	}
	jsonapi.WriteVersion(w, s.config.Version)
}

// requireGet refuses all other methods except OPTIONS, which counts as GET: HAProxy
// probes with it, so it must get the result of the check.
func requireGet(w http.ResponseWriter, r *http.Request) bool {
	if r.Method == http.MethodGet {
		return true
	}
	w.Header().Set("Allow", "GET")
	if r.Method == http.MethodOptions {
		return true
	}
	http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
	return false
}

// addDebug serves Go's runtime variables to every caller, as etcd does, and
// profiles to root only: they cost time and expose memory.
func addDebug(mux *http.ServeMux) {
	mux.HandleFunc("/debug/vars", serveVars)
	for path, serve := range map[string]http.HandlerFunc{
		"/debug/pprof/": pprof.Index, "/debug/pprof/cmdline": pprof.Cmdline, "/debug/pprof/profile": pprof.Profile,
		"/debug/pprof/symbol": pprof.Symbol, "/debug/pprof/trace": pprof.Trace,
	} {
		mux.Handle(path, requireRoot(serve))
	}
}

func serveVars(w http.ResponseWriter, r *http.Request) {
	if !requireGet(w, r) {
		return
	}
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	// Libraries publish variables of unused components, so only Go's own are
	// served.
	_, _ = fmt.Fprintf(w, "{\n%q: %s,\n%q: %s\n}\n", // the client may have disconnected
		"cmdline", expvar.Get("cmdline"), "memstats", expvar.Get("memstats"))
}

func requireRoot(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if from, err := admission.HTTPPeerOf(r.Context()); err != nil || !from.Identity.Root {
			http.Error(w, admission.RootOnlyText, http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
