// SPDX-License-Identifier: Apache-2.0

package host

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

const (
	// wireDelay is the shortest time from one machine to another.
	wireDelay = 100 * time.Microsecond
	// retransmission is how long TCP waits before it sends a lost segment again.
	retransmission = 200 * time.Millisecond
	// maxRetransmission is the longest such wait.
	maxRetransmission = 5 * time.Second
)

// Link is one direction between two machines.
type Link struct{ From, To *Machine }

// LinkFault is a way in which links are unwell. Chances are those of each write.
type LinkFault struct {
	Links []Link
	Cut   bool
	Delay time.Duration // of everything, and up to as much again
	Loss  float64       // chance of a retransmission
	Reset float64       // chance that the connection breaks, and loses the write
	Stall float64       // chance that this connection alone is late
	Late  time.Duration // by up to so much

	ByteTime time.Duration // limits the bandwidth of each link, which its connections share
	Queued   bool          // ByteTime is that of each machine's uplink: writes to all of its Links wait in one queue
	ResetAt  int           // each connection breaks at this write, counted from 1
}

var (
	linkFaults []*LinkFault
	listeners  []*listener
	conns      []*conn // the ends that are open, or whose other end is
	lastPort   = uint16(32767)
	onDial     func(from *Machine, to netip.Addr) // or nil
)

// Inject adds a fault of the network until heal is called.
func Inject(f LinkFault) (heal func()) {
	defer kernel.enter(kernel.enter(nil))
	linkFaults = append(linkFaults, &f)
	updateCuts()
	return func() {
		linkFaults = slices.DeleteFunc(linkFaults, func(o *LinkFault) bool { return o == &f })
		updateCuts()
		for _, c := range conns {
			if f.ByteTime > 0 && slices.Contains(f.Links, c.link) && c.link.byteTime() == 0 {
				c.out.hurry()
				c.link.From.queued = 0
			}
		}
	}
}

func (l Link) cut() bool {
	return slices.ContainsFunc(linkFaults, func(f *LinkFault) bool { return f.Cut && slices.Contains(f.Links, l) })
}

// byteTime is zero for a link without a limit.
func (l Link) byteTime() (d time.Duration) {
	for _, f := range linkFaults {
		if slices.Contains(f.Links, l) {
			d = max(d, f.ByteTime)
		}
	}
	return d
}

func (l Link) queued() bool {
	return slices.ContainsFunc(linkFaults, func(f *LinkFault) bool { return f.Queued && slices.Contains(f.Links, l) })
}

// transmit returns when the link has sent a write. Its busy connections get equal shares,
// unless it has a queue. That loses nothing, so each connection can add its socketBuffer.
func (c *conn) transmit(bytes int) (sent time.Duration) {
	now, alone := Now(), c.link.byteTime()*time.Duration(bytes)
	if alone == 0 {
		return now
	}
	if from := c.link.From; c.link.queued() {
		from.queued = max(from.queued, now) + alone
		return from.queued
	}
	c.out.busyUntil = max(c.out.busyUntil, now) + alone
	for _, other := range conns {
		if other != c && other.link == c.link && other.out.size > 0 && other.out.busyUntil > now {
			c.out.busyUntil += min(alone, other.out.busyUntil-now)
		}
	}
	return c.out.busyUntil
}

func updateCuts() {
	for _, c := range conns {
		c.out.setCut(c.link.cut())
	}
	for _, c := range conns {
		c.watch()
	}
}

// transit returns how long the n-th write of a connection takes, and whether it breaks it.
func (l Link) transit(n int) (d time.Duration, reset bool) {
	d = wireDelay + rand.N(wireDelay)
	for _, f := range linkFaults {
		if !slices.Contains(f.Links, l) {
			continue
		}
		d += f.Delay + rand.N(f.Delay+1)
		for wait := retransmission; rand.Float64() < f.Loss && wait < maxRetransmission; wait *= 2 {
			d += wait
		}
		if rand.Float64() < f.Stall {
			d += rand.N(f.Late)
		}
		reset = reset || rand.Float64() < f.Reset || n == f.ResetAt
	}
	return d, reset
}

func dial(ctx context.Context, d *net.Dialer, network, address string) (net.Conn, error) {
	p := kernel.enter(nil)
	defer kernel.enter(p)
	if p == nil {
		return connect(ctx, nil, nil, impatient, network, address)
	}
	return connect(ctx, p, p.Machine, keepAliveOf(d), network, address)
}

// DialLocal connects the simulator to an address on the machine's loopback interface.
func (m *Machine) DialLocal(ctx context.Context, address string) (net.Conn, error) {
	return connect(ctx, nil, m, impatient, "tcp", address)
}

// connect waits while nobody responds. It is refused if the machine runs and nobody
// listens.
func connect(ctx context.Context, p *Process, from *Machine, k net.KeepAliveConfig, network, address string) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: network, Err: fmt.Errorf("%s: %w", address, err)}
	}
	target, err := netip.ParseAddrPort(address)
	if err != nil || network != "tcp" {
		return fail(syscall.ENETUNREACH)
	}
	if p != nil && onDial != nil {
		onDial(from, target.Addr())
	}
	for wait := 2 * wireDelay; ; wait = retransmission {
		sleep(wait, ctx.Done())
		if ctx.Err() != nil {
			return fail(ctx.Err())
		}
		if p != nil {
			p.awaitTurn()
		}
		to := machineAt(target.Addr(), from)
		if to == nil || to.off || (Link{from, to}).cut() || (Link{to, from}).cut() {
			continue
		}
		l := listenerAt(to, target)
		if l == nil {
			return fail(syscall.ECONNREFUSED)
		}
		c := l.connect(p, from, target)
		c.keepAlive = k
		return c, nil
	}
}

// DialersOf waits for some time, and returns the machines whose processes have dialed the
// address meanwhile, except below functions with some prefixes. Calls must not overlap.
func DialersOf(address netip.Addr, within time.Duration, except ...string) (dialers []*Machine) {
	onDial = func(from *Machine, to netip.Addr) {
		if to == address && !calledBy(except) {
			dialers = append(dialers, from)
		}
	}
	time.Sleep(within)
	onDial = nil
	return dialers
}

func machineAt(address netip.Addr, from *Machine) *Machine {
	if address.IsLoopback() {
		return from
	}
	for _, m := range machines {
		if m.Address == address {
			return m
		}
	}
	return nil
}

func nextPort() uint16 {
	lastPort = max(lastPort+1, 32768)
	return lastPort
}

// closeSockets closes the sockets of a process that has ended.
func closeSockets(p *Process) {
	for _, l := range slices.Clone(listeners) {
		if l.process == p {
			l.close()
		}
	}
	for _, c := range slices.Clone(conns) {
		if c.process == p && !p.Machine.off {
			c.close()
		}
	}
}

// silence ends the connections of a machine without a word to the other ends.
func silence(m *Machine) {
	for _, c := range slices.Clone(conns) {
		if c.link.From == m {
			c.abort(syscall.ECONNABORTED)
		}
	}
}
