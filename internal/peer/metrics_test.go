// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// etcd's alerts on failed and slow connections between members need these.
func TestMetrics_CountWhatMembersExchange(t *testing.T) {
	ca := newAuthority(t)
	one, _ := start(t, &identity{authority: ca, t: t, member: 1, life: time.Hour}, echo)
	two, at := start(t, &identity{authority: ca, t: t, member: 0xb, life: time.Hour}, echo)
	// A write is counted when it returns, which may be after the response has arrived,
	// but is before the connection's next write.
	for _, size := range []int{5000, 1} {
		if _, err := one.Call(timeout(t), 0xb, at, make([]byte, size)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := one.Dial(timeout(t), 0xc, at); err == nil {
		t.Fatal("a member with another ID was accepted")
	}
	one.recordRoundTrips()
	for _, c := range []struct {
		name, label, member string
		of                  prometheus.Collector
		least               float64
	}{
		{"etcd_network_peer_sent_bytes_total", "To", "b", one.metrics.sent, 5000},
		{"etcd_network_peer_received_bytes_total", "From", "b", one.metrics.received, 5000},
		{"etcd_network_peer_received_bytes_total", "From", "1", two.metrics.received, 5000},
		{"etcd_network_peer_sent_failures_total", "To", "c", one.metrics.unreachable, 1},
		{"etcd_network_peer_round_trip_time_seconds", "To", "b", one.metrics.roundTrips, 1},
	} {
		registry := prometheus.NewRegistry()
		registry.MustRegister(c.of)
		families, err := registry.Gather()
		if err != nil || len(families) != 1 || len(families[0].GetMetric()) != 1 {
			t.Errorf("%s: %v, %v", c.name, families, err)
			continue
		}
		m := families[0].GetMetric()[0]
		label, value := m.GetLabel()[0], m.GetCounter().GetValue()+float64(m.GetHistogram().GetSampleCount())
		if families[0].GetName() != c.name || label.GetName() != c.label || label.GetValue() != c.member || value < c.least {
			t.Errorf("got %v, want %s{%s=%q} of at least %v", families, c.name, c.label, c.member, c.least)
		}
	}
}
