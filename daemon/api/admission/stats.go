// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// Stats are the reserved bytes of each pool, and who waits. The fields are not read at
// one instant.
type Stats struct {
	Open                                  int64 // sessions, without leases and the fixed cost of connections
	Requests, Responses, Events, Oversize int64

	FreeSlots                   int
	WaitingReads, WaitingClaims int // reads wait for a slot or for memory; claims wait for the memory of events
	WaitingRequests             int // large requests that wait for their turn to upload
}

// Stats returns the current figures.
func (a *Controller) Stats() Stats {
	used := a.memory.Used()
	return Stats{
		Open:     used[budget.Sessions] - a.conns.Load()*connBytes - a.leases.Held()[budget.Sessions],
		Requests: used[budget.Requests], Responses: used[budget.Responses], Events: used[budget.Events], Oversize: used[budget.Oversize],
		FreeSlots: int(a.slots.Free()), WaitingReads: a.slots.Waiting() + len(a.memory.Waiting(budget.Responses)) + len(a.memory.Waiting(budget.Oversize)),
		WaitingClaims: len(a.memory.Waiting(budget.Events)), WaitingRequests: int(a.waitingUploads.Load()),
	}
}

func (a *Controller) registerMetrics(r prometheus.Registerer) {
	gauge := func(name, help string, value func() int64) {
		promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(value()) })
	}
	responses := func() int64 {
		used := a.memory.Used()
		return used[budget.Responses] + used[budget.Events] + used[budget.Oversize]
	}
	requests := func() int64 { return a.memory.Used()[budget.Requests] }
	gauge("cleat_responses_in_flight_bytes", "Memory reserved for responses that are being read or sent, except the smallest.", responses)
	gauge("cleat_requests_in_flight_bytes", "Memory reserved for requests in flight.", requests)
	gauge("cleat_open_calls_bytes", "Memory reserved for connections, leases, watchers, streams, waiting calls and HTTP request bodies.",
		func() int64 { return a.memory.Used()[budget.Sessions] })
	gauge("cleat_open_calls_limit_bytes", "The current limit of cleat_open_calls_bytes. Its last third is kept for clients that hold little.",
		func() int64 { return a.memory.Size(budget.Sessions) })
	gauge("cleat_large_reads_waiting", "Large reads that wait for a slot or for memory.", func() int64 { return int64(a.Stats().WaitingReads) })
}
