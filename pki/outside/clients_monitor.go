// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
)

// A [ClientMonitor] reports the clients that are about to lose their access to the client
// port, or have lost it: those whose certificate expires, and those whose handshakes keep
// failing. TLS checks a certificate only in the handshake, so a connection outlives it, and
// its client fails at the next restart of a member.
//
// The invariant: the monitor only observes. It closes no connection, and its memory, its
// notices and its metrics are bounded whatever clients send.
//
// Neighbours: api lists the connections and reports the failures, pki has the record of
// renewals, internal/tlsconn explains a failure, and daemon adds the notices to the status.

// ClusterCA is the part of *pki.Authority that a Monitor needs.
type ClusterCA interface {
	Issuances() ([]pki.Issuance, error)
	EventsChanged() <-chan struct{}
}

// ClientMonitor watches the clients of one member. It is safe for concurrent use.
type ClientMonitor struct {
	connections iter.Seq[certificate.Connection]
	authority   ClusterCA
	log         *slog.Logger

	history  atomic.Pointer[history] // nil until a connection needs it
	failures failures
}

// NewClientMonitor returns a monitor that iterates over the open connections for each report.
func NewClientMonitor(
	connections iter.Seq[certificate.Connection], authority ClusterCA, log *slog.Logger,
) *ClientMonitor {
	return &ClientMonitor{connections: connections, authority: authority, log: log}
}

// clientPollInterval is shorter than the time for which the audit log of a large fleet keeps an event.
const clientPollInterval = 10 * time.Minute

// Run follows the renewals of connected clients until ctx is done, so that none is missed
// while nobody asks for a report.
func (m *ClientMonitor) Run(ctx context.Context) error {
	for range backoff.Ticks(ctx, clientPollInterval) {
		m.loadHistory(m.watchedConnections())
	}
	return nil
}

// Refused records a failed handshake of the client port.
func (m *ClientMonitor) Refused(reason, remote string, err error) {
	m.failures.add(time.Now(), reason, remote, err)
}

// Notices returns one notice for each remedy that some client needs. They are warnings:
// the cluster works, and anybody on the network can make a handshake fail.
func (m *ClientMonitor) Notices() []*admin.Notice {
	now := time.Now()
	return append(expiryNotices(m.expiring(now), now), failureNotices(m.failures.repeated(now))...)
}

// maxSeries limits the clients that the metric names.
const maxSeries = 50

var (
	descExpiry = prometheus.NewDesc("cleat_client_certificate_expiry_timestamp_seconds",
		"Expiry as a Unix time of the certificates of connected clients that are near or past it, for the first 50 names. The empty name has the first of the rest, or +Inf.",
		[]string{"client"}, nil)
	descFailing = prometheus.NewDesc("cleat_tls_failing_clients", "Hosts whose handshakes at the client port keep failing; cleatctl status names them.", nil, nil)
)

// Describe implements prometheus.Collector.
func (m *ClientMonitor) Describe(out chan<- *prometheus.Desc) {
	out <- descExpiry
	out <- descFailing
}

// Collect implements prometheus.Collector.
func (m *ClientMonitor) Collect(out chan<- prometheus.Metric) {
	now, named, rest := time.Now(), map[string]bool{}, math.Inf(1)
	for _, c := range m.expiring(now) {
		switch at := float64(c.notAfter.Unix()); {
		case named[c.name]:
		case len(named) < maxSeries:
			named[c.name] = true
			out <- prometheus.MustNewConstMetric(descExpiry, prometheus.GaugeValue, at, c.name)
		default:
			rest = min(rest, at)
		}
	}
	out <- prometheus.MustNewConstMetric(descExpiry, prometheus.GaugeValue, rest, "")
	hosts := map[string]bool{}
	for _, f := range m.failures.repeated(now) {
		hosts[f.host] = true
	}
	out <- prometheus.MustNewConstMetric(descFailing, prometheus.GaugeValue, float64(len(hosts)))
}

// maxListed limits the clients or hosts that one notice names.
const maxListed = 5

// list joins the descriptions of the first items, and counts the others.
func list[T any](items []T, describe func(T) string) string {
	var parts []string
	for _, item := range items[:min(len(items), maxListed)] {
		parts = append(parts, describe(item))
	}
	text := strings.Join(parts, ", ")
	if more := len(items) - len(parts); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

func hostOf(remote string) string {
	if host, _, err := net.SplitHostPort(remote); err == nil {
		return host
	}
	return remote
}
