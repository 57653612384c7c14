// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/tlsconn"
	"github.com/cleatd/cleat/pki"
)

// The others refuse the certificate of a removed member, so one that was away
// during its removal cannot learn of it from a call. It asks in a handshake of
// its own, pki.RemovalProtocol, which succeeds only for a removed member:
//
//	removed member   any other connection     -> refused: bad certificate
//	removed member   pki.RemovalProtocol      -> accepted, one or two bytes, closed
//
// The first byte is needed because in TLS 1.3 the dialing side learns only with its
// first read that its certificate was accepted. The response counts because it
// comes from a member of the cluster, as every dialed connection proves.
//
// The second byte is sent only if the member was exchanged, and may join again. Members
// of 0.1.0 neither send nor read it.
const (
	removalConfirmed = 1
	removalExchanged = 1
)

// removalInterval throttles the removal queries, because a refused member
// keeps trying to connect.
const removalInterval = time.Second

func (t *Transport) confirmRemoval(c *conn) {
	_, member := pki.ClaimedMember(c.Conn.(*tlsconn.Conn).ConnectionState()) // the handshake has verified it
	if t.services.WasExchanged != nil && t.services.WasExchanged(member) {
		respond(c.Conn, removalConfirmed, removalExchanged)
		return
	}
	respond(c.Conn, removalConfirmed)
}

// respond sends a response in one TLS record, so that it arrives whole or not at all.
func respond(c net.Conn, response ...byte) {
	_ = c.SetDeadline(time.Now().Add(handshakeTimeout)) // the next line fails if this does
	_, _ = c.Write(response)                            // the member asks again if it is lost
	_ = c.Close()
}

// certificateRefused is called when a member has refused this one's certificate.
func (t *Transport) certificateRefused(by peerAddress) {
	t.credentials.CertificateRejected()
	select {
	case t.refusedBy <- by:
	default: // it will ask another one first
	}
}

// learnRemoval asks the members that refuse this one whether it was removed.
func (t *Transport) learnRemoval() {
	for {
		select {
		case by := <-t.refusedBy:
			if removed, exchanged := t.removedAccordingTo(by); removed {
				t.services.OnRemoved(exchanged)
				return
			}
		case <-t.lifetime.Done():
			return
		}
		if backoff.Sleep(t.lifetime, removalInterval) != nil {
			return
		}
	}
}

func (t *Transport) removedAccordingTo(by peerAddress) (removed, exchanged bool) {
	ctx, cancel := context.WithTimeout(t.lifetime, dialTimeout)
	defer cancel()
	c, err := t.dial(ctx, by.member, by.address, pki.RemovalProtocol)
	if err != nil {
		return false, false // it is down, or has refused the handshake
	}
	defer func() { _ = c.Close() }() // nothing was sent
	if c.Conn.(*tlsconn.Conn).ConnectionState().NegotiatedProtocol != pki.RemovalProtocol {
		return false, false
	}
	return readConfirmation(c)
}

func readConfirmation(c net.Conn) (confirmed, exchanged bool) {
	_ = c.SetDeadline(time.Now().Add(dialTimeout)) // the read fails if this does
	response := make([]byte, 2)
	n, _ := c.Read(response) // an error is a refusal: this member was not removed
	return n > 0 && response[0] == removalConfirmed, n > 1 && response[1] == removalExchanged
}

// ConfirmsRecovery asks a member that now shows another cluster's certificate whether it
// was recovered without this one. The exchange is that of a removal; config is from
// [pki.Authority.RecoveryDialTLS].
//
// Only the old cluster asks, and only at the addresses where it looks for its members.
// So a copy that is recovered elsewhere, to read its data, stops nobody.
func (t *Transport) ConfirmsRecovery(ctx context.Context, address string, config *tls.Config) bool {
	if t.checkStarted() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := t.services.Dial(ctx, address)
	if err != nil {
		return false
	}
	defer func() { _ = raw.Close() }() // nothing was sent
	c := tls.Client(raw, config)
	if c.HandshakeContext(ctx) != nil || c.ConnectionState().NegotiatedProtocol != pki.RecoveryProtocol {
		return false
	}
	confirmed, _ := readConfirmation(c)
	return confirmed
}

// confirmRecovery responds to a member of the cluster from which this one was recovered.
func (t *Transport) confirmRecovery(c *conn) {
	cluster, member := pki.ClaimedMember(c.Conn.(*tlsconn.Conn).ConnectionState())
	if t.services.Supersedes == nil || !t.services.Supersedes(cluster, member, c.raw.RemoteAddr().String()) {
		_ = c.raw.Close() // that is the refusal
		return
	}
	respond(c.Conn, removalConfirmed)
}
