// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// JoinProtocol is the ALPN protocol of a machine without a certificate. The peer
// listener offers such a machine no other protocol.
const JoinProtocol = "cleat-join/1"

// RemovalProtocol is the ALPN protocol by which a member whose certificate is
// refused learns that the cluster has removed it. The handshake succeeds only then.
const RemovalProtocol = "cleat-removal/1"

// RecoveryProtocol is the ALPN protocol by which a member learns that another one was
// recovered as a new cluster without it. The handshake succeeds only then.
const RecoveryProtocol = "cleat-recovery/1"

// ClientListenerTLS returns the TLS configuration of the client listener. It
// requires a certificate with the profile client or peer, and uses this member's
// current certificate at each handshake. [RefusalReason] returns why a handshake was
// refused. The caller may set NextProtos.
func (a *Authority) ClientListenerTLS() *tls.Config { return a.listenerTLS(a.trust.verifyClient) }

// PeerListenerTLS is like ClientListenerTLS for members of this cluster only. A
// connection that requests JoinProtocol needs no certificate, and one that requests
// RemovalProtocol or RecoveryProtocol that of a removed member. They get only that
// protocol even if the caller sets NextProtos.
func (a *Authority) PeerListenerTLS() *tls.Config {
	config, join, removal := a.listenerTLS(a.trust.verifyPeer), a.joinListenerTLS(), a.listenerTLS(a.trust.verifyRemoved)
	removal.NextProtos = []string{RemovalProtocol}
	recovery := a.listenerTLS(a.trust.verifySuperseded)
	recovery.NextProtos = []string{RecoveryProtocol}
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		switch {
		case slices.Contains(hello.SupportedProtos, JoinProtocol):
			return join, nil
		case slices.Contains(hello.SupportedProtos, RemovalProtocol):
			return removal, nil
		case slices.Contains(hello.SupportedProtos, RecoveryProtocol):
			return recovery, nil
		}
		return nil, nil // the configuration itself
	}
	return config
}

// joinListenerTLS sends the roots after the chain, since a joining machine knows
// only the digest of one. During a rotation it sends both, since the machine does
// not say which digest it has.
func (a *Authority) joinListenerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{JoinProtocol},
		ClientAuth: tls.NoClientCert,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			shown := a.own.identity.Load().certificate
			shown.Certificate = appendDER(slices.Clip(shown.Certificate), a.ca().roots)
			return &shown, nil
		},
		SessionTicketsDisabled: true,
	}
}

// listenerTLS requires a certificate and leaves its verification to verify, which
// returns reasons. It does not send the names of accepted CAs: a client with another
// CA's certificate would then send none, and the error would be misleading. Session
// tickets are off, since etcd clients do not use them.
func (a *Authority) listenerTLS(verify func(tls.ConnectionState) error) *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS13,
		ClientAuth:     tls.RequireAnyClientCert,
		GetCertificate: a.own.certificate,
		VerifyConnection: func(c tls.ConnectionState) error {
			if err := checkChainSize(c.PeerCertificates); err != nil {
				return err
			}
			return verify(c)
		},
		SessionTicketsDisabled: true,
	}
}

// maxChainBytes limits a client's certificates. crypto/tls accepts 256 KiB, and keeps
// several times their size for as long as the connection is open.
const maxChainBytes = 16 << 10

func checkChainSize(chain []*x509.Certificate) error {
	if size := chainSize(chain); size > maxChainBytes {
		return &Refusal{ReasonBadCertificate, fmt.Sprintf(
			"%d certificates of %d bytes were presented, more than %d: send only the client's own and the intermediates", len(chain), size, maxChainBytes)}
	}
	return nil
}

func chainSize(chain []*x509.Certificate) (size int) {
	for _, c := range chain {
		size += len(c.Raw)
	}
	return size
}

// CAListenerTLS returns the TLS configuration for the HTTP API of package ca. A
// client certificate is optional. If there is one it must be valid, but may have any
// profile, since all of them are renewed there; it must not be that of a removed
// member.
func (a *Authority) CAListenerTLS() *tls.Config {
	config := a.listenerTLS(func(c tls.ConnectionState) error {
		if len(c.PeerCertificates) == 0 {
			return nil
		}
		return a.trust.verifyHolder(c.PeerCertificates[0])
	})
	config.ClientAuth = tls.RequestClientCert
	return config
}

// PeerDialTLS returns the TLS configuration for connecting to another member's peer
// listener. It accepts only that member, or any member of the cluster if member is
// 0, under any host name. A handshake that this side refuses fails with a
// [*Refusal]. The caller sets NextProtos.
func (a *Authority) PeerDialTLS(member uint64) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // VerifyConnection checks every handshake
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return a.own.certificate(nil)
		},
		VerifyConnection: func(c tls.ConnectionState) error {
			if isNewcomer(c) {
				return &Refusal{ReasonUnknownAuthority, "the machine there is in no cluster, and waits for one: " +
					"cleatctl status there says whether it has kept any data"}
			}
			if err := a.trust.verifyPeer(c); err != nil || member == 0 {
				return err
			}
			leaf := c.PeerCertificates[0]
			if _, id := profile.Member(leaf); id != member {
				return refuseCertificate(leaf, ReasonBadCertificate, "is not that of member "+hexid.Padded(member))
			}
			return nil
		},
	}
}

// RecoveryDialTLS returns the TLS configuration for RecoveryProtocol. It accepts only
// that member, with a certificate of this CA for another cluster.
func (a *Authority) RecoveryDialTLS(member uint64) *tls.Config {
	config := a.PeerDialTLS(member)
	config.NextProtos = []string{RecoveryProtocol}
	config.VerifyConnection = func(c tls.ConnectionState) error {
		leaf, cluster, id, err := a.trust.signedMember(c)
		if err != nil {
			return err
		}
		if cluster == a.config.ClusterID || id != member {
			return refuseCertificate(leaf, ReasonBadCertificate, "is not that of member "+hexid.Padded(member)+" in another cluster")
		}
		return a.trust.verify(leaf, x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth)
	}
	return config
}
