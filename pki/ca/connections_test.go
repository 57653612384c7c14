// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki"
)

// heldConn is an accepted connection that stays open.
type heldConn struct {
	*tls.Conn
	read *bufio.Reader
}

func (s served) connect(t testing.TB, pair *tls.Certificate) heldConn {
	t.Helper()
	config := s.client(t, pair).Transport.(*http.Transport).TLSClientConfig
	c, err := tls.Dial("tcp", s.address, config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	return heldConn{c, bufio.NewReader(c)}
}

func (g heldConn) ask() error {
	if _, err := io.WriteString(g, "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
		return err
	}
	response, err := http.ReadResponse(g.read, nil)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, response.Body)
	return errors.Join(err, response.Body.Close())
}

// awaitIdle waits until this number of connections with a certificate is idle.
func (s served) awaitIdle(t testing.TB, want int) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; <-time.After(time.Millisecond) {
		n := 0
		s.limiter.idle.Range(func(any, any) bool { n++; return true })
		if n == want {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d connections are noted, want %d", n, want)
		}
	}
}

func (s served) here() int {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	return s.limiter.connections
}

func TestConnections_OfARevokedCertificateAreClosedWhenIdle(t *testing.T) {
	s := one(t)
	alice, bob := s.holder(t, pki.Client, "alice"), s.holder(t, pki.Client, "bob")
	silent, asked, other, nobody := s.connect(t, alice), s.connect(t, alice), s.connect(t, bob), s.connect(t, nil)
	for _, g := range []heldConn{asked, other, nobody} {
		if err := g.ask(); err != nil {
			t.Fatal(err)
		}
	}
	s.awaitIdle(t, 3)
	before := s.here()
	s.CloseRevoked(func(c *x509.Certificate) bool { return c.Equal(alice.Leaf) })
	if n := s.here(); n != before-2 { // at once, not after the read timeout
		t.Errorf("%d of %d connections are left", n, before)
	}
	for name, g := range map[string]heldConn{"that has asked": asked, "that was silent": silent} {
		if _, err := g.read.ReadByte(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the connection %s is still open: %v", name, err)
		}
	}
	for name, g := range map[string]heldConn{"bob": other, "a stranger": nobody} {
		if err := g.ask(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		_ = g.Close()
	}
	s.awaitIdle(t, 0)
}

func TestConnections_WithoutAHandshakeHoldNoSlot(t *testing.T) {
	s := one(t)
	for range maxConnectionsPerClient - 1 {
		c, err := net.Dial("tcp", s.address)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
	}
	if code, text := s.ask(t, nil, "/health", nil); code != http.StatusOK {
		t.Errorf("another client: %d %s", code, text)
	}
	if n := len(s.limiter.slots); n != 0 {
		t.Errorf("%d slots are held", n)
	}
}

func TestConnections_OverTheLimitOfAClientAreClosed(t *testing.T) {
	s := one(t)
	for range maxConnectionsPerClient {
		c, err := net.Dial("tcp", s.address)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
	}
	if c, err := tls.Dial("tcp", s.address, s.client(t, nil).Transport.(*http.Transport).TLSClientConfig); err == nil {
		_ = c.Close()
		t.Error("a connection over the limit completed its handshake")
	}
}

// The slots keep strangers from using all processors: a handshake holds one while
// its response is computed.
func TestConnections_HandshakesWaitForASlot(t *testing.T) {
	s := one(t)
	config, held := s.tlsConfig(), -1
	certificate := config.GetCertificate
	config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		held = len(s.limiter.slots)
		return certificate(hello)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	listening := &listener{Listener: l, server: s.Server, config: config}
	defer func() { _ = listening.Close() }()
	ended := make(chan error, 1)
	go func() {
		c, err := listening.Accept()
		if err == nil {
			err = errors.Join(c.(*tls.Conn).HandshakeContext(t.Context()), c.Close())
		}
		ended <- err
	}()
	c, err := tls.Dial("tcp", l.Addr().String(), s.client(t, nil).Transport.(*http.Transport).TLSClientConfig)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close() // the server closes its end
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if held != 1 || len(s.limiter.slots) != 0 {
		t.Errorf("%d slots were held during the handshakes, %d afterwards", held, len(s.limiter.slots))
	}
}

func TestConnections_FailedHandshakesReleaseTheirSlot(t *testing.T) {
	s := one(t)
	for range 20 {
		_, err := tls.Dial("tcp", s.address, &tls.Config{MinVersion: tls.VersionTLS13}) // the client does not trust the member
		if err == nil {
			t.Fatal("an unknown root was trusted")
		}
	}
	if code, text := s.ask(t, nil, "/health", nil); code != http.StatusOK {
		t.Errorf("after them: %d %s", code, text)
	}
}
