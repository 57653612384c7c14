// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/test/support/testca"
)

// failure returns the server's error for a client.
func failure(t *testing.T, server *tls.Config, client func(net.Conn)) error {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer dialed.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() { client(dialed); close(done) }()
	err = tls.Server(accepted, server).Handshake()
	_ = accepted.Close()
	<-done
	if err == nil {
		t.Fatal("the handshake succeeded")
	}
	return err
}

// plainAlert sends the ClientHello, and then an unencrypted unknown_ca alert, as OpenSSL does.
type plainAlert struct{ net.Conn }

func (c plainAlert) Write(hello []byte) (int, error) {
	_, _ = c.Conn.Write(append(hello[:len(hello):len(hello)], 21, 3, 3, 0, 2, 2, 48))
	return 0, io.ErrClosedPipe
}

func TestDiagnose_NamesTheRemedyOfRealFailures(t *testing.T) {
	ca := testca.Root(t, "ca")
	own, roots := []tls.Certificate{*ca.Server(t, "member").Pair()}, certificate.Pool(ca.Certificate)
	with := func(c *tls.Config) func(net.Conn) {
		c.ServerName = "member"
		return func(raw net.Conn) { _ = tls.Client(raw, c).Handshake() }
	}
	for name, c := range map[string]struct {
		oldest         uint16
		client         func(net.Conn)
		reason, advice string
	}{
		"TLS 1.2": {tls.VersionTLS13, with(&tls.Config{MaxVersion: tls.VersionTLS12}), "protocol", "tls-min-version"},
		"RSA only": {
			tls.VersionTLS12, with(&tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}}),
			"protocol", "RSA certificate in cert-file",
		},
		"a machine that joins": {0, with(&tls.Config{NextProtos: []string{"cleat-join/1"}}), "protocol", "listen-peer"},
		"no certificate":       {0, with(&tls.Config{RootCAs: roots}), "no_certificate", "cert issue"},
		"another root":         {0, with(&tls.Config{RootCAs: certificate.Pool()}), "client_refused", "ca.crt"},
		"OpenSSL's alert":      {0, func(raw net.Conn) { with(&tls.Config{})(plainAlert{raw}) }, "client_refused", "ca.crt"},
		"plaintext":            {0, func(raw net.Conn) { _, _ = io.WriteString(raw, "GET / HTTP/1.0\r\n\r\n") }, "plaintext", "https://"},
		"a TCP health check":   {0, func(raw net.Conn) { _ = raw.Close() }, "closed", "health check"},
	} {
		err := failure(t, &tls.Config{MinVersion: c.oldest, Certificates: own, ClientAuth: tls.RequireAnyClientCert, NextProtos: []string{"h2"}}, c.client)
		d := DiagnoseHandshake(ClientListener, Reason(err), err)
		if Reason(err) != c.reason || !strings.Contains(d.Advice, c.advice) || d.Routine != (c.reason == "closed") {
			t.Errorf("%s: %v has the reason %s and %+v, want %s and %q", name, err, Reason(err), d, c.reason, c.advice)
		}
		// tls-min-version and the other settings of the client port do not apply to members.
		if peer := DiagnoseHandshake(PeerListener, "handshake", err); peer.Cause != d.Cause || !d.Routine && peer.Advice == d.Advice {
			t.Errorf("%s at the peer listener: %+v", name, peer)
		}
	}
}

func TestDiagnose_HasAdviceForEveryReason(t *testing.T) {
	reasons := []string{"a new one"}
	for reason := range remedies {
		reasons = append(reasons, reason)
	}
	for _, listener := range []string{ClientListener, PeerListener, CAListener} {
		for _, reason := range reasons {
			if d := DiagnoseHandshake(listener, reason, errors.New("failed")); d.Cause == "" || d.Advice == "" {
				t.Errorf("%s at %s: %+v", reason, listener, d)
			}
		}
	}
}
