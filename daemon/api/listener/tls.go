// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/internal/tlsconn"
)

// alpnProtocols is the server's order of preference, which decides, as in etcd:
// a client that offers both protocols gets h2.
//
// gRPC clients offer only h2, and grpc-go's own transport serves them. Clients
// that offer http/1.1 too may send gRPC, other requests, or both over one
// connection, as reverse proxies do. net/http serves them and passes gRPC
// requests on by their content type (see dispatchGRPC).
var alpnProtocols = []string{"h2", "http/1.1", certificate.MemberProtocol}

// handshakeRecord is the first byte of a TLS connection, and of no HTTP request.
const handshakeRecord = 22

// helloConn is the connection under a TLS handshake. It notes what the client
// offers, because the TLS connection knows only what was negotiated.
type helloConn struct {
	accept.ReplayConn

	// These are written during the handshake.
	offersHTTP1  bool
	offersMember bool
	outside      *certificate.Client // nil: the TLS configuration itself accepted the client
}

// ServeTLS serves a TCP listener until Close, and then returns nil. A connection
// without a client certificate is refused, whatever the TLS configuration says.
func (g *Group) ServeTLS(l net.Listener, config *tls.Config) error {
	own := config.Clone()
	own.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) { return g.configure(hello, config) }
	return g.serve(l, func(c net.Conn) { g.acceptTLS(c, own) })
}

// configure returns the configuration of one handshake: a copy that negotiates our
// protocols and fills the helloConn.
func (g *Group) configure(hello *tls.ClientHelloInfo, config *tls.Config) (*tls.Config, error) {
	c := tlsconn.Raw(hello.Conn).(*helloConn)
	c.offersHTTP1 = slices.Contains(hello.SupportedProtos, "http/1.1")
	c.offersMember = slices.Contains(hello.SupportedProtos, certificate.MemberProtocol)
	if config.GetConfigForClient != nil {
		chosen, err := config.GetConfigForClient(hello)
		if err != nil {
			return nil, err
		}
		config = cmp.Or(chosen, config)
	}
	config = config.Clone()
	config.NextProtos = alpnProtocols
	if verify := config.VerifyConnection; verify != nil && g.config.AdmitOutside != nil {
		config.VerifyConnection = func(s tls.ConnectionState) (err error) {
			if err = verify(s); err != nil {
				c.outside, err = g.config.AdmitOutside(s.PeerCertificates, err)
			}
			return err
		}
	}
	return config, nil
}

func (g *Group) acceptTLS(raw net.Conn, config *tls.Config) {
	ctx, cancel := context.WithTimeout(g.all, handshakeTimeout)
	defer cancel()
	under, err := g.awaitFirstBytes(raw)
	if len(under.Head) > 0 && under.Head[0] != handshakeRecord && g.acceptLoopback(&under.ReplayConn) {
		return // listen-agent shares this port
	}
	c := tlsconn.Server(under, config)
	if err == nil {
		err = c.HandshakeContext(ctx)
	}
	negotiated := c.ConnectionState()
	if err == nil && len(negotiated.PeerCertificates) == 0 {
		err = tlsconn.ErrNoCertificate
	}
	if err != nil {
		g.refuseTLS(raw, err)
		return
	}
	leaf := negotiated.PeerCertificates[0]
	accepted, id := &admission.Conn{Conn: c}, state.Identity{Name: leaf.Subject.CommonName}
	open := tlsConn{raw: raw, outside: under.outside, reloads: under.offersMember}
	if open.outside != nil {
		id = state.Identity{Name: open.outside.User, Issuer: open.outside.Issuer, Wildcard: open.outside.Wildcard}
		if open.outside.Anonymous {
			id = state.Identity{}
		}
		if negotiated.NegotiatedProtocol == "h2" {
			open.http2 = &budget.Drainable{Conn: c}
			accepted.Conn = open.http2
		}
	}
	accepted.Peer = g.config.Admission.NetworkPeer(id, raw.RemoteAddr().String())
	if !g.trackTLS(accepted, open, leaf) {
		g.refuseTLS(raw, revokedError{})
		_ = accepted.Close()
		return
	}
	if negotiated.NegotiatedProtocol == "h2" && !under.offersHTTP1 {
		g.acceptGRPC(accepted, raw)
		return
	}
	g.config.Admission.AddConn(accepted)
	g.config.HTTP.handOff(accepted)
}

// acceptGRPC gives a connection to the gRPC server, unless the member takes no clients.
// A client regards a connection as ready only when the server has spoken, so a refusal is silent.
func (g *Group) acceptGRPC(c *admission.Conn, raw net.Conn) {
	if g.config.AwaitRefusal(g.all) != nil {
		_ = c.Close() // nothing was sent
		return
	}
	g.config.NetworkGRPC.HandOff(c)
	if g.config.Refusal() != nil { // it began meanwhile, and may have drained the server before the hand-off
		_ = raw.Close()
	}
}

// awaitFirstBytes waits until the client sends something: Drain waits longer for
// a handshake that has begun. The returned connection replays the bytes it
// read.
func (g *Group) awaitFirstBytes(c net.Conn) (*helloConn, error) {
	_ = c.SetReadDeadline(time.Now().Add(handshakeTimeout)) // if this fails, so does the read
	unhook := context.AfterFunc(g.silent, func() { _ = c.Close() })
	var head [5]byte // the header of a TLS record
	n, err := c.Read(head[:])
	unhook()
	_ = c.SetReadDeadline(time.Time{}) // as above
	return &helloConn{Conn: c, Head: head[:n]}, err
}

// refuseTLS counts and logs a failed handshake, once. A TLS 1.3 client without
// a valid certificate has finished its own side by then and sees the refusal
// only when it reads, so this log line is where to look.
func (g *Group) refuseTLS(raw net.Conn, err error) {
	defer raw.Close()
	if g.all.Err() != nil || g.silent.Err() != nil && errors.Is(err, net.ErrClosed) {
		return // Drain closed it
	}
	reason := tlsconn.Reason(err)
	g.tlsRefused.WithLabelValues(reason).Inc()
	if remote := raw.RemoteAddr().String(); g.config.OnRefusedConnection != nil {
		g.config.OnRefusedConnection(reason, remote, err)
	} else {
		g.config.Logger.Warn("tls: connection refused", "reason", reason, "remote", remote, "err", err,
			"advice", tlsconn.DiagnoseHandshake(tlsconn.ClientListener, reason, err).Advice)
	}
	if reason == "plaintext" {
		_, _ = io.WriteString(raw, plaintextResponse) // helps users of curl
	}
}

const plaintextResponse = "HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n" +
	"This port speaks TLS and demands a client certificate: use https with --cacert, --cert and --key.\n"
