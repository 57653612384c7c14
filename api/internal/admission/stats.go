// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Stats are the bytes that are reserved of the [Limits] of the same names, and the
// requests that wait for them. The fields are not read at one instant.
type Stats struct {
	Large, Small, Streams, Scans, Responses, Events int64
	Network, Socket, Calls, Backlog, Open           int64

	FreeSlots, WaitingClaims    int
	WaitingReads, WaitingWrites int64
}

// Stats returns the current figures.
func (a *Controller) Stats() Stats {
	s := Stats{
		Large: a.large.used.Load(), Small: a.small.used.Load(), Streams: a.streams.used.Load(), Scans: a.scans.used.Load(),
		Responses: a.responses.used.Load(), Events: a.events.used.Load(),
		Network: a.network.used.Load(), Socket: a.socket.used.Load(),
		Calls: a.calls.usedBytes(), Backlog: a.backlog.used.Load(), Open: a.open.usedBytes(),
		WaitingReads: a.slots.waiting.Load(), WaitingWrites: a.responses.waiting.Load(),
	}
	a.slots.mu.Lock()
	s.FreeSlots = a.slots.free
	a.slots.mu.Unlock()
	a.events.mu.Lock()
	s.WaitingClaims = len(a.events.waiting)
	a.events.mu.Unlock()
	return s
}

// TrackedCalls returns the number of calls of all gRPC connections, and their unread
// bytes. It visits every connection.
func (a *Controller) TrackedCalls() (calls int, unread int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for u := range a.conns {
		u.calls.mu.Lock()
		calls, unread = calls+len(u.calls.calls), unread+u.calls.unread
		u.calls.mu.Unlock()
	}
	return calls, unread
}

func (a *Controller) registerMetrics(r prometheus.Registerer) {
	gauge := func(name, help string, value func() int64) {
		promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(value()) })
	}
	responses := func() int64 {
		s := a.Stats()
		return s.Large + s.Small + s.Streams + s.Scans + s.Responses + s.Events
	}
	requests := func() int64 {
		s := a.Stats()
		return s.Network + s.Socket + s.Calls
	}
	gauge("cleat_responses_in_flight_bytes", "Memory reserved for responses that are being read or sent, except the smallest.", responses)
	gauge("cleat_requests_in_flight_bytes", "Memory reserved for requests in flight.", requests)
	gauge("cleat_answers_under_way_bytes", "Deprecated: use cleat_responses_in_flight_bytes.", responses)
	gauge("cleat_requests_under_way_bytes", "Deprecated: use cleat_requests_in_flight_bytes.", requests)
	gauge("cleat_open_calls_bytes", "Memory reserved for watchers, streams, waiting calls and HTTP request bodies.", a.open.usedBytes)
	gauge("cleat_open_calls_limit_bytes", "The limit of cleat_open_calls_bytes. Its last quarter is kept for clients that hold little.", a.open.limit.Load)
	gauge("cleat_large_reads_waiting", "Large reads that wait for a slot.", a.slots.waiting.Load)
}
