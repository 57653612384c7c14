// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Listener is a listener that several servers use one after the other.
// While a member restarts within the process, new connections wait in the kernel's
// queue.
type Listener struct {
	net.Listener
	admit   func(c net.Conn) net.Conn // nil refuses c
	retired atomic.Bool
}

// Retired reports whether Retire has closed the listener. Its server must then report no
// error.
func (l *Listener) Retired() bool { return l.retired.Load() }

// Retire closes the listener for good. Accepted connections are still served.
func (l *Listener) Retire() {
	l.retired.Store(true)
	_ = l.Listener.Close() // a listener has nothing to lose
}

// Borrow returns a listener for one server. Closing it does not close the
// underlying one. Only one may be in use at a time.
func (l *Listener) Borrow() net.Listener {
	l.setAcceptDeadline(time.Time{})
	return &borrowedListener{Listener: l}
}

// setAcceptDeadline makes Accept return at a point in time; zero means never.
// Only listeners of tests lack deadlines.
func (l *Listener) setAcceptDeadline(until time.Time) {
	if d, ok := l.Listener.(interface{ SetDeadline(time.Time) error }); ok {
		_ = d.SetDeadline(until) // fails only on a closed listener
	}
}

type borrowedListener struct {
	*Listener
	closed atomic.Bool
	once   sync.Once
}

// Accept may return a connection that arrives while Close runs. The server must
// serve it, because it is no longer in the kernel's queue.
func (l *borrowedListener) Accept() (net.Conn, error) {
	if l.closed.Load() { // first, so that a closed listener accepts nothing
		return nil, net.ErrClosed
	}
	c, err := l.Listener.Accept()
	for err == nil {
		if admitted := l.admit(c); admitted != nil {
			return admitted, nil
		}
		_ = c.Close() // nothing was sent
		c, err = l.Listener.Accept()
	}
	if l.closed.Load() || errors.Is(err, net.ErrClosed) { // Close or Retire has interrupted it
		return nil, net.ErrClosed
	}
	return nil, err
}

// Close interrupts Accept. New connections wait for the next server.
func (l *borrowedListener) Close() error {
	l.once.Do(func() {
		l.closed.Store(true)
		l.setAcceptDeadline(time.Unix(1, 0))
	})
	return nil
}
