// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"math/big"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/usertext"
)

// ClusterToken is a secret that all members of a cluster share from before its first
// start. A machine that has it gets a join token without an invitation.
//
// A join token names the cluster's root, which does not exist yet when the cluster
// token is made. So both ends of a TLS connection prove that they have the cluster
// token, with an HMAC over the connection's exported keying material (RFC 9266).
// A man in the middle has two connections with different material, so neither proof is
// valid on the other one. The token itself is never sent.
type ClusterToken struct{ secret []byte }

// A proof allows unlimited guesses, so the token must be random. The minimum numbers of
// different characters are those that fewer than one random token in 10^10 misses.
const (
	minClusterTokenBytes = 32
	minBase64Characters  = 18
	minHexCharacters     = 10
)

// ParseClusterToken parses 32 or more random bytes in base64 or hexadecimal, and ignores
// space around them. The error is ErrClusterToken and reveals nothing of the token.
func ParseClusterToken(text string) (ClusterToken, error) {
	const next = "make one with: openssl rand -base64 32"
	text = strings.TrimSpace(string(usertext.Decode([]byte(text))))
	want := minHexCharacters
	secret, err := hex.DecodeString(text)
	if err != nil {
		want = minBase64Characters
		standard := strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(text, "="))
		secret, err = base64.RawStdEncoding.DecodeString(standard)
	}
	if err != nil {
		return ClusterToken{}, fmt.Errorf("%w: it is neither base64 nor hexadecimal; %s", ErrClusterToken, next)
	}
	if len(secret) < minClusterTokenBytes {
		return ClusterToken{}, fmt.Errorf("%w: it has %d bytes, at least %d are needed; %s", ErrClusterToken, len(secret), minClusterTokenBytes, next)
	}
	different := map[rune]bool{}
	for _, r := range text {
		different[r] = true
	}
	if len(different) < want {
		return ClusterToken{}, fmt.Errorf("%w: it is not random; %s", ErrClusterToken, next)
	}
	return ClusterToken{secret}, nil
}

// String hides the secret from logs.
func (t ClusterToken) String() string { return "cluster token" }

// GoString is String.
func (t ClusterToken) GoString() string { return t.String() }

// Side is an end of a TLS connection. Each has its own proof, so that one cannot return
// the other's.
type Side string

// The sides.
const (
	ClientSide Side = "client"
	ServerSide Side = "server"
)

// Proof returns the proof that this side of the connection has the token.
func (t ClusterToken) Proof(of Side, c tls.ConnectionState) ([]byte, error) {
	binding, err := c.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32)
	if err != nil {
		return nil, fmt.Errorf("prove the cluster token: %w", err)
	}
	mac := hmac.New(sha256.New, t.secret)
	fmt.Fprintf(mac, "cleat cluster token, %s\n%s", of, binding)
	return mac.Sum(nil), nil
}

// Verify checks the proof of the other side. The error is ErrClusterToken if it has
// another token, or none.
func (t ClusterToken) Verify(of Side, c tls.ConnectionState, proof []byte) error {
	want, err := t.Proof(of, c)
	if err != nil {
		return err
	}
	if !hmac.Equal(want, proof) {
		return fmt.Errorf("%w: the other machine has another one", ErrClusterToken)
	}
	return nil
}

// DiscoveryDialTLS returns the TLS configuration for a connection on which both sides
// prove the cluster token. It accepts every server.
func DiscoveryDialTLS() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{JoinProtocol},
		InsecureSkipVerify: true, // the server's proof replaces its certificate
	}
}

// DiscoveryListenerTLS returns the TLS configuration of a machine that has no
// certificate yet. Its certificate is made for this configuration only.
func DiscoveryListenerTLS() (*tls.Config, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: now.Add(-time.Hour), NotAfter: now.Add(365 * 24 * time.Hour)}
	raw, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{JoinProtocol},
		Certificates:           []tls.Certificate{{Certificate: [][]byte{raw}, PrivateKey: key}},
		SessionTicketsDisabled: true,
	}, nil
}

// isNewcomer reports whether the server shows the certificate of [DiscoveryListenerTLS], which
// has neither a subject nor an issuer. That proves nothing, and serves only to explain a refusal.
func isNewcomer(c tls.ConnectionState) bool {
	return len(c.PeerCertificates) == 1 && len(c.PeerCertificates[0].Issuer.Names) == 0
}
