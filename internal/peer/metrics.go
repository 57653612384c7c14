// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/hexid"
)

// metrics have etcd's names where they have etcd's meaning. The labels To and
// From are the IDs of members, written as etcd does.
type metrics struct {
	refused                     *prometheus.CounterVec
	sent, received, unreachable *prometheus.CounterVec
	roundTrips                  *prometheus.HistogramVec
}

func newMetrics(registry prometheus.Registerer, l *connSet) *metrics {
	f := promauto.With(registry)
	counter := func(name, help, label string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
	}
	m := &metrics{
		refused:     counter("cleat_peer_refused_total", "Connections refused by the peer listeners, by reason.", "reason"),
		sent:        counter("etcd_network_peer_sent_bytes_total", "Bytes sent to another member.", "To"),
		received:    counter("etcd_network_peer_received_bytes_total", "Bytes received from another member.", "From"),
		unreachable: counter("etcd_network_peer_sent_failures_total", "Failed attempts to connect to another member.", "To"),
		roundTrips: f.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "etcd_network_peer_round_trip_time_seconds",
			Help:    "Round-trip time to another member, as the kernel measures it.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 16),
		}, []string{"To"}),
	}
	for direction, dialed := range map[string]bool{"out": true, "in": false} {
		f.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "cleat_peer_connections", Help: "Open connections to and from other members.",
			ConstLabels: prometheus.Labels{"direction": direction},
		}, func() float64 { return float64(l.count(func(l *conn) bool { return l.outgoing == dialed })) })
	}
	f.NewCounterFunc(prometheus.CounterOpts{
		Name: "cleat_peer_expired_total", Help: "Connections closed because a certificate expired before they were replaced.",
	}, func() float64 { return float64(l.expired.Load()) })
	return m
}

const roundTripInterval = 10 * time.Second

func (t *Transport) measureRoundTrips() {
	tick := time.NewTicker(roundTripInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			t.recordRoundTrips()
		case <-t.lifetime.Done():
			return
		}
	}
}

func (t *Transport) recordRoundTrips() {
	for _, c := range t.conns.find(func(c *conn) bool { return c.outgoing && c.member != 0 }) {
		if took, known := roundTrip(c.raw); known {
			t.metrics.roundTrips.WithLabelValues(hexid.Short(c.member)).Observe(took.Seconds())
		}
	}
}

// roundTrip returns the kernel's estimate for a TCP connection.
func roundTrip(c net.Conn) (took time.Duration, known bool) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return 0, false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0, false // it was closed
	}
	err = raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			took, known = time.Duration(info.Rtt)*time.Microsecond, true
		}
	})
	return took, known && err == nil
}
