// SPDX-License-Identifier: Apache-2.0

package admission

import "time"

// Limits are the sizes of a controller's quotas, in bytes unless stated otherwise.
type Limits struct {
	Large, Small, Streams int64 // responses to reads with a slot, without one, and in chunks
	Scans                 int64 // separate from Streams, because a scan may run for minutes
	Responses             int64 // responses to writes
	Events                int64 // large responses of watches and observers
	Network, Socket       int64 // running requests of the TLS listeners and of the Unix socket
	Calls                 int64 // what gRPC holds for calls besides their handlers
	Backlog               int64 // requests that no handler has received
	Open                  int64 // streams, watchers and waiting calls
	Connections           int64

	Leases int64 // a count
	Slots  int   // how many large reads run at once
	Read   int64 // the part of Large that one read may reserve

	ReadTimeout time.Duration // how long a large read waits for a slot and for memory
	slotTurn    time.Duration
}

// LimitsFor divides the process's memory. Requests and their responses can reserve
// 11/16 of it. The quotas for scans and for what clients keep open overlap with that:
// each is sized for a workload that uses little of the others.
func LimitsFor(memory int64, cores int) Limits {
	slots := min(max(int64(cores/2), 1), max(memory/4/minSlotBytes, 1))
	return Limits{
		Large:       memory / 4,
		Small:       memory / 8,
		Streams:     max(memory/16, 2*streamBytes),
		Scans:       max(memory/32, 2*streamBytes),
		Responses:   memory / 16,
		Events:      max(memory/8, 32<<20),
		Network:     memory / 8,
		Socket:      memory / 16,
		Calls:       max(memory/4, 64<<20),
		Backlog:     max(memory/2, 128<<20),
		Open:        max(memory/16*3, 16<<20),
		Connections: max(memory/2, 32<<20),
		Leases:      memory / 4 / leaseBytes,
		Slots:       int(slots),
		Read:        memory / 4 / slots,
		ReadTimeout: largeReadTimeout,
		slotTurn:    slotTurn,
	}
}

// SetLimits resizes the quotas. Running requests keep what they have reserved. Calls
// of SetLimits must not overlap.
func (a *Controller) SetLimits(l Limits) {
	a.limits.Store(&l)
	a.large.resize(l.Large)
	a.small.resize(l.Small)
	a.streams.resize(l.Streams)
	a.scans.resize(l.Scans)
	a.responses.resize(l.Responses)
	a.network.resize(l.Network)
	a.socket.resize(l.Socket)
	a.open.limit.Store(l.Open)
	a.connections.limit.Store(l.Connections)
	a.events.resize(l.Events)
	a.calls.limit.Store(l.Calls)
	a.backlog.resize(l.Backlog)
	a.slots.resize(l.Slots)
}

// Limits returns the current limits.
func (a *Controller) Limits() Limits { return *a.limits.Load() }

// SetMaxMessageBytes must be called before a gRPC server accepts larger messages.
func (a *Controller) SetMaxMessageBytes(n int) { a.maxMessageBytes.Store(int64(n)) }
