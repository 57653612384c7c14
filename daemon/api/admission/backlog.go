// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

const (
	// backlogStep is how much of a backlog is counted at a time. Counting each response would
	// cost about as much as sending it.
	backlogStep = 8 << 10
	// queuedMessageBytes is gRPC's state for a queued response.
	queuedMessageBytes = 256
)

// Backlog counts the small responses that gRPC has queued for a stream. gRPC itself accepts 64 KiB
// of them, so thousands of clients that stop reading could take all memory. A stream gets that much
// only while the pool of sessions has room to spare. Otherwise it waits after each step until gRPC
// has sent it, which never makes it wait for another client. A backlog is not charged to the pool
// of events, because a client that does not read could then block that pool's claims indefinitely.
//
// The zero value is empty. Its methods must not be called concurrently.
type Backlog struct{ uncounted int }

// Add is called before a response without a claim is sent. Unless it returns nil, the stream
// sends no further events until the channel is closed.
func (b *Backlog) Add(from *Caller, response wire.Buffers) (sent <-chan struct{}) {
	last := &response[len(response)-1]
	b.uncounted += cap((*last).ReadOnlyData()) + queuedMessageBytes
	if b.uncounted < backlogStep {
		return nil
	}
	memory, bytes := from.usage.memory, int64(b.uncounted)
	b.uncounted = 0
	if memory.Take(budget.Sessions, budget.Spare, bytes) {
		afterSending(last, func() { memory.Give(budget.Sessions, bytes) })
		return nil
	}
	done := make(chan struct{})
	afterSending(last, func() { close(done) })
	return done
}
