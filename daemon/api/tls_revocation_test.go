// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestTLS_ClosesConnectionsOfRevokedCertificate(t *testing.T) {
	ours := newAuthority(t)
	var revokedCertificate atomic.Pointer[x509.Certificate]
	revoked := func(c *x509.Certificate) bool { return c.Equal(revokedCertificate.Load()) }
	s := startServer(t, func(c *Config) { c.CertificateRevoked = revoked })
	address := startTLS(t, s, ours.serverConfig(t))
	alice, bob := ours.issue(t, "alice", time.Now().Add(time.Hour)), ours.issue(t, "bob", time.Now().Add(time.Hour))
	theirs, others := watchOver(t, address, ours.clientConfig(alice)), watchOver(t, address, ours.clientConfig(bob))
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: ours.clientConfig(alice)}}
	t.Cleanup(web.CloseIdleConnections)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ask, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+"/v3/watch", strings.NewReader(`{"create_request":{"key":"aw=="}}`))
	if err != nil {
		t.Fatal(err)
	}
	ask.Header.Set("Content-Type", "application/json")
	followed, err := web.Do(ask)
	if err != nil {
		t.Fatal(err)
	}
	defer followed.Body.Close()
	if n := s.listeners.TLSConns(); n != 3 {
		t.Errorf("%d connections are tracked, want 3", n)
	}

	s.CloseRevoked(revoked) // no certificate is revoked yet
	revokedCertificate.Store(alice.Leaf)
	s.CloseRevoked(revoked)
	if r, err := theirs.Recv(); err == nil || status.Code(err) == codes.DeadlineExceeded {
		t.Errorf("the watch did not end: %v, %v", r, err)
	}
	if _, err := io.Copy(io.Discard, followed.Body); err == nil || ctx.Err() != nil {
		t.Errorf("the gateway's watch did not end with an error: %v", err)
	}
	if _, err := s.client(t).Put(t.Context(), "k", "v"); err != nil {
		t.Fatal(err)
	}
	if r, err := others.Recv(); err != nil || len(r.Events) != 1 {
		t.Errorf("another's watch: %v, %v", r, err)
	}
	eventually(t, func() error {
		if n := s.listeners.TLSConns(); n != 1 {
			return fmt.Errorf("%d connections are tracked, want 1", n)
		}
		if running := s.gateway.Requests(); len(running) != 0 {
			return fmt.Errorf("gateway requests are running: %v", running)
		}
		return nil
	})
}

// CloseRevoked may run between the handshake and the registration of a
// connection.
func TestTLS_RefusesCertificateRevokedDuringHandshake(t *testing.T) {
	ours := newAuthority(t)
	refusals := make(chan string, 1)
	s := startServer(t, func(c *Config) {
		c.CertificateRevoked = func(*x509.Certificate) bool { return true }
		c.OnRefusedConnection = func(reason, remote string, err error) { refusals <- fmt.Sprint(reason, " ", err) }
	})
	address := startTLS(t, s, ours.serverConfig(t))
	conn, err := tls.Dial("tcp", address, ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour))))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
		_ = conn.Close()
	}
	if err == nil {
		t.Error("the connection was accepted")
	}
	if got := <-refusals; got != "revoked tls: the client certificate was revoked" {
		t.Errorf("refused with %q", got)
	}
	if n := s.refusedTLS(t, "revoked"); n != 1 || s.logged("connection refused") != 0 {
		t.Errorf("counted %v, logged %d times besides OnRefusedConnection", n, s.logged("connection refused"))
	}
	eventually(t, func() error {
		if n := s.listeners.TLSConns(); n != 0 {
			return fmt.Errorf("%d connections are tracked", n)
		}
		return nil
	})
}
