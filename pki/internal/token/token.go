// SPDX-License-Identifier: Apache-2.0

// Package token creates, verifies and redeems the secrets that are exchanged for a
// certificate: join and login tokens ([Table]), and step-ca's one-time tokens
// ([OneTime]).
//
// The invariant: the ledger never contains a token's secret, and every use is counted
// by a conditional commit, so concurrent requests at different members cannot exceed a
// token's uses.
//
// Package pki issues the certificates, and exports this package's types under the
// same names.
package token

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/usertext"
)

// The errors that package pki exports and documents.
var (
	ErrTokenRequest   = errors.New("pki: token request not accepted")
	ErrTokenFormat    = reason.New(reason.TokenMalformed, "pki: not a join token")
	ErrTokenDigest    = reason.New(reason.TokenOfOtherCluster, "pki: the token is not for this cluster")
	ErrTokenUnknown   = reason.New(reason.TokenUnknown, "pki: token unknown")
	ErrTokenAmbiguous = errors.New("pki: several tokens match")
	ErrTokenKind      = reason.New(reason.TokenOfOtherKind, "pki: the token is for something else")
	ErrTokenExpired   = reason.New(reason.TokenExpired, "pki: the token expired")
	ErrTokenUsed      = reason.New(reason.TokenUsedUp, "pki: the token is used up")
	ErrTokenRevoked   = reason.New(reason.TokenRevoked, "pki: the token was revoked")
	ErrClock          = reason.New(reason.ClocksDiffer, "pki: the clocks differ too much")
)

// CA is this member's current view of the cluster CA. During a rotation it has two
// generations; the one that issues comes first.
type CA interface {
	// Roots returns the trusted roots.
	Roots() []*x509.Certificate
	// Signers returns the keys of the intermediates, or why the CA is locked.
	Signers() ([]crypto.Signer, error)
}

const (
	tokenVersion = "cleat1"
	secretSize   = 32
)

// base64url is strict, so that each token has only one encoding.
var base64url = base64.RawURLEncoding.Strict()

// Token lets a machine join or a user log in. It contains the digest of the
// cluster's root certificate, by which the client recognizes the cluster, and a
// secret. The cluster stores only a hash of the secret. The token's text is
//
//	cleat1.<digest>.<secret>
//
// with both parts in base64url without padding.
type Token struct {
	Digest [sha256.Size]byte
	secret [secretSize]byte
}

// Parse parses the text of a token and ignores what copying has added. The error is
// ErrTokenFormat and reveals nothing of the secret.
func Parse(text string) (Token, error) {
	var t Token
	text = usertext.Word(string(usertext.Decode([]byte(text))))
	if at := strings.IndexFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }); at >= 0 {
		return t, fmt.Errorf("%w: it contains %q, which a word processor may have put there; copy the original",
			ErrTokenFormat, []rune(text[at:])[0])
	}
	parts := strings.Split(text, ".")
	if !strings.HasPrefix(parts[0], "cleat") {
		return t, fmt.Errorf("%w: it does not begin with %q", ErrTokenFormat, tokenVersion+".")
	}
	if parts[0] != tokenVersion {
		return t, fmt.Errorf("%w: it is of another version; this one reads %s", ErrTokenFormat, tokenVersion)
	}
	if len(parts) != 3 {
		return t, fmt.Errorf("%w: it has %d parts with dots between them, not 3; it may be cut off",
			ErrTokenFormat, len(parts))
	}
	if err := decodePart(t.Digest[:], "digest", parts[1]); err != nil {
		return t, err
	}
	return t, decodePart(t.secret[:], "secret", parts[2])
}

func decodePart(into []byte, name, text string) error {
	if want := base64url.EncodedLen(len(into)); len(text) != want {
		return fmt.Errorf("%w: its %s has %d characters, not %d; it may be cut off",
			ErrTokenFormat, name, len(text), want)
	}
	raw, err := base64url.DecodeString(text)
	if err != nil {
		return fmt.Errorf("%w: its %s is not base64url", ErrTokenFormat, name)
	}
	copy(into, raw)
	return nil
}

// Text returns the token with its secret. It is not called String, so that no log
// prints a secret by accident.
func (t Token) Text() string {
	parts := []string{tokenVersion, base64url.EncodeToString(t.Digest[:]), base64url.EncodeToString(t.secret[:])}
	return strings.Join(parts, ".")
}

// String identifies the token without its secret.
func (t Token) String() string { return "token " + t.ID()[:16] }

// GoString is String.
func (t Token) GoString() string { return t.String() }

// ID returns the hash of the secret in hexadecimal, by which the cluster identifies
// the token.
func (t Token) ID() string {
	sum := sha256.Sum256(t.secret[:])
	return hex.EncodeToString(sum[:])
}

func newToken(root *x509.Certificate) Token {
	t := Token{Digest: rootDigest(root)}
	_, _ = rand.Read(t.secret[:]) // never fails: crypto/rand exits the program instead
	return t
}

func rootDigest(root *x509.Certificate) [sha256.Size]byte { return sha256.Sum256(root.Raw) }

// RootIndex returns the index of the root that the token names, or -1.
func RootIndex(t Token, certs []*x509.Certificate) int {
	return slices.IndexFunc(certs, func(c *x509.Certificate) bool { return rootDigest(c) == t.Digest })
}
