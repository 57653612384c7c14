// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// The metrics have etcd's names and meanings, so that its dashboards work.

type tableMetrics struct {
	granted, revoked prometheus.Counter
	ttl              prometheus.Histogram
}

// newTableMetrics also registers the number of leases.
func newTableMetrics(reg prometheus.Registerer, leases func() float64) tableMetrics {
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{Name: "cleat_leases", Help: "Number of leases."}, leases)
	return tableMetrics{
		granted: counter(reg, "etcd_debugging_lease_granted_total", "The total number of granted leases."),
		revoked: counter(reg, "etcd_debugging_lease_revoked_total", "The total number of revoked leases."),
		ttl: promauto.With(reg).NewHistogram(prometheus.HistogramOpts{
			Name:    "etcd_debugging_lease_ttl_total",
			Help:    "Bucketed histogram of lease TTLs.",
			Buckets: prometheus.ExponentialBuckets(1, 2, 24), // one second to three months
		}),
	}
}

type keeperMetrics struct{ renewed, expired prometheus.Counter }

func newKeeperMetrics(reg prometheus.Registerer) keeperMetrics {
	return keeperMetrics{
		renewed: counter(reg, "etcd_debugging_lease_renewed_total", "The number of renewed leases seen by the leader."),
		expired: counter(reg, "etcd_debugging_server_lease_expired_total", "The total number of expired leases."),
	}
}

func counter(reg prometheus.Registerer, name, help string) prometheus.Counter {
	return promauto.With(reg).NewCounter(prometheus.CounterOpts{Name: name, Help: help})
}
