// SPDX-License-Identifier: Apache-2.0

package api

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc/codes"
)

// metrics have etcd's names, so that dashboards work unchanged. The counters of
// a method are looked up once, when it is registered (see [metrics.method]):
// looking up labels costs more than counting.
type metrics struct {
	started, handled            *prometheus.CounterVec
	msgReceived                 *prometheus.CounterVec
	msgSent                     *prometheus.CounterVec
	duration                    *prometheus.HistogramVec
	snapshots, hashes           prometheus.Histogram
	streamFailures              *prometheus.CounterVec
	sentBytes                   prometheus.Counter
	receivedBytes               prometheus.Counter
	unaryClients, streamClients clientVersions
	healthy, unhealthy          prometheus.Counter
	checks                      *prometheus.CounterVec
	lastCheck                   *prometheus.GaugeVec
}

func newMetrics(r prometheus.Registerer) *metrics {
	f := promauto.With(r)
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	rpc := []string{"grpc_service", "grpc_method", "grpc_type"}
	clientRequests := counters("etcd_server_client_requests_total", "Requests, by the client's API version.", "type", "client_api_version")
	return &metrics{
		unaryClients:   clientVersions{counters: clientRequests, kind: "unary"},
		streamClients:  clientVersions{counters: clientRequests, kind: "stream"},
		started:        counters("grpc_server_started_total", "RPCs started.", rpc...),
		handled:        counters("grpc_server_handled_total", "RPCs completed, by status code.", append(rpc, "grpc_code")...),
		msgReceived:    counters("grpc_server_msg_received_total", "Messages received.", rpc...),
		msgSent:        counters("grpc_server_msg_sent_total", "Messages sent.", rpc...),
		streamFailures: counters("etcd_network_server_stream_failures_total", "Streams that failed to send or receive.", "Type", "API"),
		sentBytes:      counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of messages sent to gRPC clients."),
		receivedBytes:  counter("etcd_network_client_grpc_received_bytes_total", "Bytes of messages received from gRPC clients."),
		duration: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "etcd_server_request_duration_seconds", Help: "Request latency, by type.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 14),
		}, []string{"type", "success"}),
		snapshots: f.NewHistogram(prometheus.HistogramOpts{
			Name: "etcd_disk_backend_snapshot_duration_seconds", Help: "Time to create and send a snapshot.", Buckets: prometheus.ExponentialBuckets(0.01, 2, 17),
		}),
		hashes: f.NewHistogram(prometheus.HistogramOpts{
			Name: "etcd_mvcc_hash_duration_seconds", Help: "Latency of the Hash RPC.", Buckets: prometheus.ExponentialBuckets(0.01, 2, 15),
		}),
		healthy:   counter("etcd_server_health_success", "Successful responses of /health."),
		unhealthy: counter("etcd_server_health_failures", "Failed responses of /health."),
		checks:    counters("etcd_server_healthchecks_total", "Health checks, by result.", "type", "name", "status"),
		lastCheck: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "etcd_server_healthcheck", Help: "The last result of each check.",
		}, []string{"type", "name"}),
	}
}

type rpcMetrics struct {
	started, received, sent prometheus.Counter
	handled                 [codes.Unauthenticated + 1]prometheus.Counter
}

func (m *metrics) method(service, name, kind string) *rpcMetrics {
	out := &rpcMetrics{
		started:  m.started.WithLabelValues(service, name, kind),
		received: m.msgReceived.WithLabelValues(service, name, kind),
		sent:     m.msgSent.WithLabelValues(service, name, kind),
	}
	for code := range out.handled {
		out.handled[code] = m.handled.WithLabelValues(service, name, kind, codes.Code(code).String())
	}
	return out
}

func (m *rpcMetrics) done(code codes.Code) {
	m.handled[min(code, codes.Unauthenticated)].Inc()
}

type durations struct{ succeeded, failed prometheus.Observer }

func (m *metrics) durations(kind string) durations {
	return durations{m.duration.WithLabelValues(kind, "true"), m.duration.WithLabelValues(kind, "false")}
}

func (d durations) observe(took time.Duration, err error) {
	if err != nil {
		d.failed.Observe(took.Seconds())
		return
	}
	d.succeeded.Observe(took.Seconds())
}

// clientVersions count requests by the API version that the client sends. A
// client can send anything, so only the first maxClientVersions versions get
// their own counter.
type clientVersions struct {
	counters *prometheus.CounterVec
	kind     string
	known    sync.Map // string to prometheus.Counter
	size     atomic.Int64
}

const maxClientVersions = 32

func (v *clientVersions) count(version string) {
	c, known := v.known.Load(version)
	if !known {
		if v.size.Add(1) > maxClientVersions {
			v.size.Add(-1)
			version = "other"
		}
		c, _ = v.known.LoadOrStore(version, v.counters.WithLabelValues(v.kind, version))
	}
	c.(prometheus.Counter).Inc()
}
