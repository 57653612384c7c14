// SPDX-License-Identifier: Apache-2.0

package host

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"
)

// socketBuffer is how much a writer may be ahead of the reader.
const socketBuffer = 256 << 10

var errTimeout = &net.OpError{Op: "wait", Net: "tcp", Err: os.ErrDeadlineExceeded}

// conn is one end of a TCP connection. It has one reader and one writer at a time.
type conn struct {
	process *Process // nil: the simulator
	link    Link     // of its writes
	address netip.AddrPort
	in, out *pipe
	far     *conn
	writes  int

	keepAlive      net.KeepAliveConfig
	lost           bool // the kernel has forgotten this end, and has not told the other
	unacknowledged bool // something was sent to an end that is lost
	watched        bool
}

func (c *conn) Read(b []byte) (int, error) {
	defer kernel.enter(kernel.enter(nil))
	return c.in.read(b)
}

func (c *conn) Write(b []byte) (int, error) {
	defer kernel.enter(kernel.enter(nil))
	if err := c.out.awaitSpace(); err != nil {
		return 0, err
	}
	if c.far.lost {
		c.unacknowledged = true
		c.watch()
	}
	c.writes++
	transit, reset := c.link.transit(c.writes)
	if reset || c.out.unread && !c.out.cut && !c.out.silent && !c.far.lost {
		c.out.lose()
		time.AfterFunc(2*transit, func() { c.reset(syscall.ECONNRESET) })
	}
	c.out.add(b, c.transmit(len(b))+transit)
	return len(b), nil
}

// Close ends both directions. What was written still arrives.
func (c *conn) Close() error {
	Outside(c.close)
	return nil
}

func (c *conn) close() {
	c.out.closed = true
	c.in.unread, c.in.segments, c.in.size = true, nil, 0
	c.in.wake()
	c.out.wake()
	if c.in.closed || c.far.lost {
		c.forget()
	}
}

// reset breaks the connection at both ends.
func (c *conn) reset(cause syscall.Errno) {
	for _, p := range []*pipe{c.in, c.out} {
		p.readError, p.writeError, p.segments, p.size = broken(cause), broken(cause), nil, 0
		p.wake()
	}
	c.forget()
}

func broken(cause syscall.Errno) error { return &net.OpError{Op: "transfer", Net: "tcp", Err: cause} }

func (c *conn) forget() {
	conns = slices.DeleteFunc(conns, func(o *conn) bool { return o == c || o == c.far })
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.address) }
func (c *conn) RemoteAddr() net.Addr { return c.far.LocalAddr() }

func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}
func (c *conn) SetReadDeadline(t time.Time) error  { return c.in.readBy.set(t, c.in.reader) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.out.writeBy.set(t, c.out.writer) }

func (l *listener) SetDeadline(t time.Time) error { return l.timeout.set(t, l.alarm) }

// deadline is a true time, or zero for none.
type deadline time.Duration

func (d deadline) passed() bool { return d != 0 && time.Duration(d) <= Now() }

// set takes a time of the calling process's clock, and wakes the goroutine that waits.
func (d *deadline) set(t time.Time, waiter alarmClock) error {
	*d = 0
	if !t.IsZero() {
		left := float64(min(time.Until(t), 1000*time.Hour))
		if p := Current(); p != nil {
			left /= p.Machine.rate
		}
		*d = deadline(max(1, Now()+time.Duration(max(0, left))))
	}
	Outside(waiter.ring)
	return nil
}

// alarmClock wakes one goroutine.
type alarmClock struct{ *time.Timer }

func newAlarmClock() alarmClock { return alarmClock{time.NewTimer(0)} }

func (a alarmClock) ring() { a.Reset(0) }

func (a alarmClock) setTo(until deadline) {
	if until == 0 {
		a.Stop()
		return
	}
	a.Reset(time.Duration(until) - Now())
}

func (a alarmClock) wait(until deadline) {
	a.setTo(until)
	<-a.C
}

// pipe is one direction of a connection.
type pipe struct {
	segments        []segment
	size            int // of all segments
	reader, writer  alarmClock
	readBy, writeBy deadline
	busyUntil       time.Duration // with sending on a link of limited bandwidth

	readError, writeError error

	closed bool // by the writer
	unread bool // closed by the reader
	cut    bool // nothing arrives until the link heals
	silent bool // all further writes are lost
}

// segment is data on its way.
type segment struct {
	arrives deadline
	data    []byte
}

func newPipe() *pipe { return &pipe{reader: newAlarmClock(), writer: newAlarmClock()} }

func (p *pipe) wake() {
	p.reader.ring()
	p.writer.ring()
}

func (p *pipe) read(b []byte) (int, error) {
	for {
		switch {
		case p.unread:
			return 0, net.ErrClosed
		case p.readError != nil:
			return 0, p.readError
		case p.readBy.passed():
			return 0, errTimeout
		case p.cut:
		case len(p.segments) > 0 && p.segments[0].arrives.passed():
			return p.take(b), nil
		case len(p.segments) == 0 && p.closed && !p.silent:
			return 0, io.EOF
		}
		p.reader.wait(p.nextEvent())
	}
}

// nextEvent returns when the reader must look again.
func (p *pipe) nextEvent() deadline {
	if len(p.segments) > 0 && !p.cut && (p.readBy == 0 || p.segments[0].arrives < p.readBy) {
		return p.segments[0].arrives
	}
	return p.readBy
}

func (p *pipe) take(b []byte) int {
	first := &p.segments[0]
	n := copy(b, first.data)
	first.data = first.data[n:]
	if len(first.data) == 0 {
		p.segments = slices.Delete(p.segments, 0, 1)
	}
	p.size -= n
	if p.size+n > socketBuffer {
		p.writer.ring()
	}
	return n
}

func (p *pipe) awaitSpace() error {
	for {
		switch {
		case p.closed:
			return net.ErrClosed
		case p.writeError != nil:
			return p.writeError
		case p.writeBy.passed():
			return errTimeout
		case p.size <= socketBuffer:
			return nil
		}
		p.writer.wait(p.writeBy)
	}
}

func (p *pipe) add(b []byte, arrives time.Duration) {
	if p.silent || p.unread {
		return
	}
	p.segments = append(p.segments, segment{deadline(arrives), slices.Clone(b)})
	p.size += len(b)
	if len(p.segments) == 1 && !p.cut {
		p.reader.setTo(p.nextEvent())
	}
}

// hurry delivers what has waited for bandwidth.
func (p *pipe) hurry() {
	p.busyUntil = 0
	for i := range p.segments {
		p.segments[i].arrives = min(p.segments[i].arrives, deadline(Now()+retransmission))
	}
	p.reader.ring()
}

// lose drops all further writes.
func (p *pipe) lose() { p.silent = true }

// silence also drops what has not arrived.
func (p *pipe) silence() { p.silent, p.segments, p.size = true, nil, 0 }

// setCut stops or resumes delivery. Segments in transit are retransmitted.
func (p *pipe) setCut(cut bool) {
	if p.cut == cut {
		return
	}
	p.cut = cut
	for i := range p.segments {
		p.segments[i].arrives = max(p.segments[i].arrives, deadline(Now()+retransmission))
	}
	p.reader.ring()
}
