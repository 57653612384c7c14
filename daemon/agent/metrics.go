// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/client"
)

type metrics struct {
	refused prometheus.Counter
	dials   *prometheus.CounterVec
	cached  *prometheus.CounterVec
	expiry  *prometheus.GaugeVec
}

func newMetrics(r prometheus.Registerer) metrics {
	f := promauto.With(r)
	return metrics{
		refused: f.NewCounter(prometheus.CounterOpts{
			Name: "cleat_agent_refused_total",
			Help: "Connections of applications that may not use the agent.",
		}),
		dials: f.NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_agent_connections_total",
			Help: "Connections to members, by user of the cluster.",
		}, []string{"user"}),
		cached: f.NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_agent_cached_reads_total",
			Help: "Serializable reads that the agent has served without a member, by user of the cluster.",
		}, []string{"user"}),
		expiry: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "cleat_agent_certificate_expiry_timestamp_seconds",
			Help: "Expiry of the agent's certificates as a Unix time, by user of the cluster.",
		}, []string{"user"}),
	}
}

func (m metrics) expires(b *client.Bundle) {
	m.expiry.WithLabelValues(userOf(b)).Set(float64(b.Certificate().NotAfter.Unix()))
}

func (m metrics) forget(user string) {
	m.dials.DeleteLabelValues(user)
	m.cached.DeleteLabelValues(user)
	m.expiry.DeleteLabelValues(user)
}
