// SPDX-License-Identifier: Apache-2.0

package host

import (
	"cmp"
	"net"
	"syscall"
	"time"
)

// How an end of a connection learns that the other is gone. It gives up when its
// keepalive probes get no response, and tells nobody. The other end is reset when a probe
// or a write of its own arrives there. Without either it stays half-open forever.

var (
	defaultKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 15 * time.Second, Count: 9}
	// impatient is the keepalive of the simulator's own connections.
	impatient = net.KeepAliveConfig{Enable: true, Idle: retransmission, Interval: time.Second, Count: 5}
)

func keepAliveOf(d *net.Dialer) net.KeepAliveConfig {
	k := d.KeepAliveConfig
	if !k.Enable {
		k = net.KeepAliveConfig{Enable: d.KeepAlive >= 0, Idle: d.KeepAlive}
	}
	k.Idle, k.Interval, k.Count = cmp.Or(k.Idle, defaultKeepAlive.Idle), cmp.Or(k.Interval, defaultKeepAlive.Interval), cmp.Or(k.Count, defaultKeepAlive.Count)
	return k
}

// reaches reports whether the other machine would respond.
func (c *conn) reaches() bool {
	return !c.out.cut && !c.in.cut && (c.link.To == nil || !c.link.To.off)
}

// abort breaks this end only.
func (c *conn) abort(cause syscall.Errno) {
	c.lost, c.far.unacknowledged = true, c.in.size > 0
	c.in.readError, c.out.writeError = broken(cause), broken(cause)
	for _, p := range []*pipe{c.in, c.out} {
		p.silence()
		p.wake()
	}
	if c.far.lost || c.in.closed {
		c.forget()
	}
	c.far.watch()
}

// inDoubt reports whether this end is open, and is sending something that gets no
// acknowledgement.
func (c *conn) inDoubt() bool {
	return !c.lost && !c.out.closed && c.in.readError == nil && (c.far.lost || !c.reaches()) && (c.keepAlive.Enable || c.unacknowledged)
}

// watch does what the kernel does for an end that is in doubt.
func (c *conn) watch() {
	if c.watched || !c.inDoubt() {
		return
	}
	c.watched = true
	k, began := c.keepAlive, Now()
	go func() {
		defer func() { c.watched = false }()
		for time.Sleep(retransmission); c.inDoubt(); time.Sleep(retransmission) {
			switch silent := Now() - began; {
			case c.reaches() && (c.unacknowledged || silent >= k.Idle):
				c.abort(syscall.ECONNRESET)
			case k.Enable && silent >= k.Idle+time.Duration(k.Count)*k.Interval:
				c.abort(syscall.ETIMEDOUT)
			}
		}
	}()
}
