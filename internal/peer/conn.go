// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

// conn is a connection to or from another member, or from a joining machine.
type conn struct {
	net.Conn                                  // TLS, once the handshake is done
	raw                     net.Conn          // under TLS
	member                  uint64            // at the other end; 0: a joining machine
	certificate             *x509.Certificate // of the other end; nil: none
	protocol                string
	outgoing                bool        // dialed by this member
	onOurCertificateRefused func()      // called when the other end refuses our certificate
	awaitingResponse        atomic.Bool // something was written since the last read

	sent, received prometheus.Counter // of bytes; nil for a joining machine

	opened      time.Time
	expires     time.Time // when the first of both certificates expires; zero: never
	expiryTimer *time.Timer
	set         *connSet
	replaceAt   time.Time // under set.mu; zero: never
}

var _ raft.ExpiringConn = (*conn)(nil)

// limitBy limits the connection's life to that of this member's certificate.
func (c *conn) limitBy(certificate *tls.Certificate) {
	if certificate == nil || len(certificate.Certificate) == 0 {
		return
	}
	leaf := certificate.Leaf
	if leaf == nil {
		var err error
		leaf, err = x509.ParseCertificate(certificate.Certificate[0])
		if err != nil {
			return // the handshake will fail with it
		}
	}
	c.expires = earlier(c.expires, leaf.NotAfter)
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

// halfLife is when another connection should replace this one: after half of
// the time that its certificates had left when it was opened. If they were not
// renewed by then, the next connection is replaced after half of the rest, and
// so on.
func (c *conn) halfLife() time.Time { return c.opened.Add(c.expires.Sub(c.opened) / 2) }

// Expiring tells raft to open another stream and then to close this one.
func (c *conn) Expiring() bool { return !c.expires.IsZero() && !time.Now().Before(c.halfLife()) }

// idleStreamTimeout is how long raft has to close a stream after its half-life.
// It closes only streams that it uses; the transport closes the idle ones.
const idleStreamTimeout = time.Minute

// firstReplacement is when the transport first tries to replace a connection.
func (c *conn) firstReplacement() time.Time {
	if !c.outgoing || c.expires.IsZero() {
		return time.Time{}
	}
	if c.protocol == callProtocol {
		return c.halfLife()
	}
	return c.halfLife().Add(min(idleStreamTimeout, c.expires.Sub(c.halfLife())/2))
}

func (c *conn) Write(b []byte) (int, error) {
	c.awaitingResponse.Store(true)
	n, err := c.Conn.Write(b)
	if c.sent != nil {
		c.sent.Add(float64(n))
	}
	return n, err
}

// Read also notices that the other end refused this member's certificate: with
// TLS 1.3 the dialing side sees this on its first read.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.awaitingResponse.Store(false)
		if c.received != nil {
			c.received.Add(float64(n))
		}
	}
	if err != nil && c.outgoing && refusedOurCertificate(err) {
		c.onOurCertificateRefused()
	}
	return n, err
}

// refusedOurCertificate recognizes the TLS alert by its text, because
// crypto/tls has no type for it. A test checks the text.
func refusedOurCertificate(err error) bool {
	return strings.Contains(err.Error(), "remote error: tls: bad certificate")
}

// Close closes the connection without a TLS close_notify, which could wait for
// a member that hangs.
func (c *conn) Close() error {
	c.set.remove(c)
	return c.raw.Close()
}

type connSet struct {
	expired atomic.Int64  // connections that were open until their certificate expired
	added   chan struct{} // signals a new connection; buffers one

	mu     sync.Mutex
	all    map[*conn]bool // under mu
	closed bool           // under mu
}

func newConnSet() *connSet { return &connSet{added: make(chan struct{}, 1), all: map[*conn]bool{}} }

// add registers a connection, and closes it when its first certificate expires.
func (s *connSet) add(c *conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	s.all[c], c.set, c.replaceAt = true, s, c.firstReplacement()
	if !c.expires.IsZero() {
		c.expiryTimer = time.AfterFunc(time.Until(c.expires), func() {
			s.expired.Add(1)
			_ = c.Close()
		})
	}
	select {
	case s.added <- struct{}{}:
	default: // signalled already
	}
	return nil
}

func (s *connSet) remove(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, c)
	if c.expiryTimer != nil {
		c.expiryTimer.Stop()
	}
}

func (s *connSet) find(matches func(*conn) bool) []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	var found []*conn
	for l := range s.all {
		if matches(l) {
			found = append(found, l)
		}
	}
	return found
}

func (s *connSet) count(matches func(*conn) bool) int { return len(s.find(matches)) }

// reschedule changes when a connection is replaced; zero means never.
func (s *connSet) reschedule(l *conn, to time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.replaceAt = to
}

// closeAll closes all connections, and refuses new ones.
func (s *connSet) closeAll() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.close(func(*conn) bool { return true })
}

func (s *connSet) close(matches func(*conn) bool) {
	for _, l := range s.find(matches) {
		_ = l.Close()
	}
}

func (s *connSet) nextReplacement() (first *conn, due time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.all {
		if !l.replaceAt.IsZero() && (first == nil || l.replaceAt.Before(due)) {
			first, due = l, l.replaceAt
		}
	}
	return first, due
}

// maxTimerWait limits one wait, because timers stop while a machine is
// suspended.
const maxTimerWait = time.Minute

// replaceConns replaces connections before their certificates expire.
func (t *Transport) replaceConns() {
	for {
		wait := maxTimerWait
		if c, due := t.conns.nextReplacement(); c != nil {
			wait = min(wait, time.Until(due))
			if wait <= 0 {
				t.replaceConn(c)
				continue
			}
		}
		select {
		case <-time.After(wait):
		case <-t.conns.added:
		case <-t.lifetime.Done():
			return
		}
	}
}

// replaceConn retires a connection without interrupting it. A gRPC connection
// gets no new calls and closes after the running ones. Raft has had time to
// open another stream, so this one is closed once no response is outstanding.
func (t *Transport) replaceConn(c *conn) {
	switch {
	case c.protocol == callProtocol:
		t.retireClient(c)
	case c.awaitingResponse.Load():
		t.conns.reschedule(c, time.Now().Add(max(time.Until(c.expires)/4, time.Millisecond)))
		return
	default:
		_ = c.Close() // no response is outstanding
	}
	t.log.Debug("connection replaced", "member", hexid.Padded(c.member), "protocol", c.protocol)
}
