// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"time"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// This file handles the connections that the pool of sessions has no room for.

// guestTime is how long a connection that admitGuest has admitted may begin calls, and how long a
// drained connection has to finish them.
const guestTime = 5 * time.Second

// admitGuest counts a connection like a request, for a short time. Its client can then renew
// leases and make unary calls, and gets the reason why its watches are refused, which a closed
// connection cannot give. The guest stays if room has become free; otherwise it is drained.
func (c *Conn) admitGuest() bool {
	memory := c.Peer.usage.memory
	if !memory.Take(budget.Requests, budget.Spare, connBytes) {
		return false
	}
	c.after(guestTime, func() {
		if memory.Take(budget.Sessions, budget.Small, connBytes) {
			memory.Give(budget.Requests, connBytes)
			return
		}
		c.drain()
	})
	return true
}

// The read buffers of TLS and HTTP/2 grow with the largest record, and never shrink. connBytes
// covers those for reads of freeReadBytes. Full records of recordBytes add about 40 KiB.
const freeReadBytes, recordBytes, readBufferCopies = 3 << 10, 16 << 10, 3

// countBuffers is called after each read. The buffers have grown already, and only a new
// connection starts with small ones. So a connection that takes the pool beyond its maximum
// is drained. Write buffers are left out, or clients that do not read would get all others drained.
// So are the leases that come on top of the pool.
func (c *Conn) countBuffers(read int) {
	known, u := max(c.largestRead, freeReadBytes), c.Peer.usage
	read = min(read, recordBytes)
	if read <= known || c.Peer.Remote == "" {
		return
	}
	c.largestRead = read
	a, bytes := u.admission, int64(readBufferCopies*(read-known))
	u.memory.Overdraw(budget.Sessions, budget.Small, bytes)
	lasting := a.memory.Used()[budget.Sessions] - a.largeWrites.Load()*largeWriteBytes
	lasting -= a.leases.Excess()[budget.Sessions]
	if lasting > a.limits.Load().Pools.Most[budget.Sessions] && !c.Peer.Draining() && !c.Peer.Identity.Root {
		a.shed.count(shedConns)
		c.drain()
	}
}

// drain tells the client to finish its calls and to connect again, and then closes the connection.
func (c *Conn) drain() {
	c.after(guestTime, func() { _ = c.Close() }) // its client has had the time to close it
	c.Peer.Drain()
	if c.drainable != nil {
		go c.drainable.GoAway() // it returns when the connection is closed, at the latest
	}
}

// after replaces the connection's timer. Close stops it, so that it keeps no buffers in memory.
func (c *Conn) after(delay time.Duration, do func()) {
	if earlier := c.timer.Swap(time.AfterFunc(delay, do)); earlier != nil {
		earlier.Stop()
	}
}
