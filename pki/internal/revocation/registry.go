// SPDX-License-Identifier: Apache-2.0

// Package revocation finds and revokes issued certificates.
//
//	Registry    the certificates and revocations in the ledger
//	Set         this member's copy of the revocations and CRLs, for handshakes
//	Publisher   signs the CRLs; the leader runs it
//
// The invariant: a revocation is final. No request undoes it, and a member that has
// seen it keeps it across restarts, also if its replica is older afterwards. What was
// revoked cannot be exchanged for a new certificate (family.go).
//
// Package pki checks the Set at each handshake, and exports this package's types under
// the same names. The records are smallstep's (package stepdb).
package revocation

import (
	"context"
	"crypto"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// The errors that package pki exports and documents.
var (
	ErrCertificateUnknown = errors.New("pki: no such certificate")
	ErrAlreadyRevoked     = errors.New("pki: the certificate is already revoked")
	ErrCertificateExpired = errors.New("pki: the certificate has expired")
	ErrRevocationReason   = errors.New("pki: reason not accepted")
	ErrNoCRL              = errors.New("pki: no revocation list")
)

// CA is this member's current view of the cluster CA.
type CA interface {
	// Issuers returns the intermediates that have a CRL, the one that issues first.
	Issuers() []Issuer
	// Signed reports whether a trusted intermediate has signed the certificate, and it is
	// not such an intermediate itself.
	Signed(leaf *x509.Certificate) bool
}

// Tokens are the credentials other than certificates for which a name gets a certificate.
type Tokens interface {
	// RevokeName returns an operation for each one of a name, which revokes it unconditionally.
	RevokeName(ctx context.Context, name string) ([]ledger.Op, error)
}

// Issuer is an intermediate with its key.
type Issuer struct {
	Certificate *x509.Certificate
	Signer      crypto.Signer
	Locked      error // why there is no Signer
}

// KeyID returns the ID under which an intermediate's CRL is stored.
func KeyID(intermediate *x509.Certificate) string {
	return hex.EncodeToString(intermediate.SubjectKeyId)
}

// IssuedCertificate is a certificate in the ledger, where it stays for a week after
// it expires.
type IssuedCertificate struct {
	*x509.Certificate
	Profile profile.Profile
	Member  uint64      // 0: not a member's
	Revoked *Revocation // nil: not revoked

	unrecorded bool // it was signed elsewhere; see findRevocable
	mustRecord bool // its revocation adds it to the ledger
}

// Name returns the user, host or member that the certificate names.
func (i IssuedCertificate) Name() string {
	if i.Profile == outsideProfile {
		return certificate.Holder(i.Certificate)
	}
	return profile.Name(i.Certificate)
}

// Revocation is when and why a certificate was revoked.
type Revocation struct {
	Time   time.Time
	Code   int    // the reason's code in RFC 5280
	Reason string // the reason's name, or free text

	record  []byte    // in the ledger
	final   bool      // an administrator gave the reason
	expires time.Time // of the record of an outside certificate
}

// Registry is the certificates and revocations in the ledger. It is safe for concurrent
// use.
type Registry struct {
	ledger    ledger.Ledger
	ca        CA
	tokens    Tokens
	audit     *audit.Log
	confirmed func(now time.Time) time.Time
}

// NewRegistry returns the registry in the ledger. Confirmed returns the latest time that has
// certainly passed. A revocation skips a certificate only if it expired before that time.
func NewRegistry(l ledger.Ledger, ca CA, t Tokens, log *audit.Log, confirmed func(time.Time) time.Time) *Registry {
	return &Registry{l, ca, t, log, confirmed}
}

// List returns the certificates that match, by expiry. A nil fits matches all.
func (g *Registry) List(ctx context.Context, fits func(IssuedCertificate) bool) ([]IssuedCertificate, error) {
	revoked, err := g.listRevocations(ctx)
	if err != nil {
		return nil, err
	}
	items, err := g.ledger.List(ctx, stepdb.CertificatesBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("list the certificates: %w", err)
	}
	var out []IssuedCertificate
	for _, item := range items {
		i, err := issuedCertificate(string(item.Key), item.Value, revoked)
		if err != nil {
			return nil, err
		}
		if fits == nil || fits(i) {
			out = append(out, i)
		}
	}
	slices.SortStableFunc(out, func(x, y IssuedCertificate) int { return x.NotAfter.Compare(y.NotAfter) })
	return out, nil
}

// Find returns the certificate with a serial number, or else all with that name.
func (g *Registry) Find(ctx context.Context, which string) ([]IssuedCertificate, error) {
	which = strings.TrimSpace(which)
	for _, serial := range parseSerial(which) {
		raw, err := g.ledger.Get(ctx, stepdb.CertificatesBucket, []byte(serial))
		if err != nil {
			return nil, fmt.Errorf("read certificate %s: %w", serial, err)
		}
		if raw == nil {
			continue
		}
		revoked, err := g.listRevocations(ctx)
		if err != nil {
			return nil, err
		}
		i, err := issuedCertificate(serial, raw, revoked)
		return []IssuedCertificate{i}, err
	}
	found, err := g.List(ctx, func(i IssuedCertificate) bool { return i.hasName(which) })
	if err == nil && len(found) == 0 {
		err = fmt.Errorf("%w: no certificate has the serial number or name %s; cleatctl cert list shows them",
			ErrCertificateUnknown, profile.QuoteName(which))
	}
	return found, err
}

// parseSerial returns the serial numbers, in decimal, that the text can mean.
func parseSerial(text string) []string {
	var out []string
	if n, ok := new(big.Int).SetString(text, 10); ok && n.Sign() > 0 {
		out = append(out, n.String())
	}
	digits := strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(text), ":", ""), "0x")
	if n, ok := new(big.Int).SetString(digits, 16); ok && n.Sign() > 0 {
		out = append(out, n.String())
	}
	return out
}

// Decode parses a certificate in the ledger. It does not look up its revocation.
func Decode(item ledger.Item) (IssuedCertificate, error) {
	return issuedCertificate(string(item.Key), item.Value, nil)
}

func issuedCertificate(serial string, der []byte, revoked map[string]*Revocation) (IssuedCertificate, error) {
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return IssuedCertificate{}, fmt.Errorf("certificate %s in the ledger: %w", serial, err)
	}
	i := IssuedCertificate{Certificate: leaf, Profile: profile.Of(leaf), Revoked: revoked[serial]}
	_, i.Member = profile.Member(leaf)
	return i, nil
}

// listRevocations returns the revocations in the ledger by decimal serial number.
func (g *Registry) listRevocations(ctx context.Context) (map[string]*Revocation, error) {
	items, err := g.ledger.List(ctx, stepdb.RevokedBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("list the revocations: %w", err)
	}
	out := make(map[string]*Revocation, len(items))
	for _, item := range items {
		r, err := decodeRevocation(item)
		if err != nil {
			return nil, err
		}
		out[string(item.Key)] = &Revocation{
			Time: r.RevokedAt, Code: r.ReasonCode, Reason: r.Reason, record: item.Value, final: r.ByAdministrator,
		}
	}
	return out, nil
}

// Lookup returns the certificate with a serial number, or nil, and whether that number
// is revoked.
func (g *Registry) Lookup(ctx context.Context, serial *big.Int) (der []byte, revoked bool, err error) {
	key := []byte(serial.String())
	der, err = g.ledger.Get(ctx, stepdb.CertificatesBucket, key)
	if err == nil {
		var mark []byte
		mark, err = g.ledger.Get(ctx, stepdb.RevokedBucket, key)
		revoked = mark != nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("look up certificate %s: %w", serial, err)
	}
	return der, revoked, nil
}
