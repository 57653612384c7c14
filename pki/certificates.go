// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/smallstep/certificates/authority/provisioner"

	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// IssuedCertificate is a certificate in the ledger, where it stays for a week after
// it expires.
type IssuedCertificate struct {
	*x509.Certificate
	Profile Profile
	Member  uint64      // 0: not a member's
	Revoked *Revocation // nil: not revoked

	unrecorded bool // it was signed elsewhere; see findRevocable
	mustRecord bool // its revocation adds it to the ledger
}

// Name returns the user, host or member that the certificate names.
func (i IssuedCertificate) Name() string {
	if i.Subject.CommonName == "" && len(i.DNSNames) != 0 {
		return i.DNSNames[0]
	}
	return i.Subject.CommonName
}

// Revocation is when and why a certificate was revoked.
type Revocation struct {
	Time   time.Time
	Code   int    // the reason's code in RFC 5280
	Reason string // the reason's name, or free text

	record []byte // in the ledger
	final  bool   // an administrator gave the reason
}

// ListIssued returns the certificates in the ledger that match, in the order in
// which they expire. A nil fits matches all.
func (a *Authority) ListIssued(ctx context.Context, fits func(IssuedCertificate) bool) ([]IssuedCertificate, error) {
	revoked, err := a.listRevocations(ctx)
	if err != nil {
		return nil, err
	}
	items, err := a.config.Ledger.List(ctx, stepdb.CertificatesBucket, nil)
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

// FindIssued returns the certificate with a serial number, which may be decimal or
// hexadecimal, or else all certificates with that name. The error is
// ErrCertificateUnknown if there is none.
func (a *Authority) FindIssued(ctx context.Context, which string) ([]IssuedCertificate, error) {
	which = strings.TrimSpace(which)
	for _, serial := range parseSerial(which) {
		raw, err := a.config.Ledger.Get(ctx, stepdb.CertificatesBucket, []byte(serial))
		if err != nil {
			return nil, fmt.Errorf("read certificate %s: %w", serial, err)
		}
		if raw == nil {
			continue
		}
		revoked, err := a.listRevocations(ctx)
		if err != nil {
			return nil, err
		}
		i, err := issuedCertificate(serial, raw, revoked)
		return []IssuedCertificate{i}, err
	}
	found, err := a.ListIssued(ctx, func(i IssuedCertificate) bool { return which != "" && i.Name() == which })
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
	hex := strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(text), ":", ""), "0x")
	if n, ok := new(big.Int).SetString(hex, 16); ok && n.Sign() > 0 {
		out = append(out, n.String())
	}
	return out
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
func (a *Authority) listRevocations(ctx context.Context) (map[string]*Revocation, error) {
	items, err := a.config.Ledger.List(ctx, stepdb.RevokedBucket, nil)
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

// VerifyIssued checks that this CA signed the certificate, that the ledger has it,
// that it is valid now and that it is not revoked. Smallstep checks the signature
// only before it renews a certificate. The error is a [*Refusal], or the ledger's.
func (a *Authority) VerifyIssued(ctx context.Context, leaf *x509.Certificate) (Profile, error) {
	if err := a.verify(leaf); err != nil {
		return "", err
	}
	recorded, revoked, err := a.recorded(ctx, leaf.SerialNumber)
	switch {
	case err != nil:
		return "", err
	case !bytes.Equal(recorded, leaf.Raw):
		return "", refuseCertificate(leaf, ReasonUnknownAuthority, "is not recorded in this cluster")
	case revoked:
		return "", refuseCertificate(leaf, ReasonRevoked, "was revoked")
	}
	return profile.Of(leaf), nil
}

// CertificateBySerial returns a certificate in the ledger and its profile. The error
// is ErrName if there is none.
func (a *Authority) CertificateBySerial(ctx context.Context, serial *big.Int) (*x509.Certificate, Profile, error) {
	raw, _, err := a.recorded(ctx, serial)
	if err != nil {
		return nil, "", err
	}
	if raw == nil {
		return nil, "", fmt.Errorf("%w: no certificate has the serial number %s", ErrName, serial)
	}
	leaf, err := x509.ParseCertificate(raw)
	if err != nil {
		return nil, "", fmt.Errorf("certificate %s in the ledger: %w", serial, err)
	}
	return leaf, profile.Of(leaf), nil
}

func (a *Authority) recorded(ctx context.Context, serial *big.Int) (der []byte, revoked bool, err error) {
	key := []byte(serial.String())
	if der, err = a.config.Ledger.Get(ctx, stepdb.CertificatesBucket, key); err == nil {
		var mark []byte
		mark, err = a.config.Ledger.Get(ctx, stepdb.RevokedBucket, key)
		revoked = mark != nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("look up certificate %s: %w", serial, err)
	}
	return der, revoked, nil
}

// IssuedByACME reports whether the certificate, or the first one that it renews, was
// issued by ACME.
func IssuedByACME(leaf *x509.Certificate) bool {
	mark, marked := provisioner.GetProvisionerExtension(leaf)
	return marked && mark.Name == ACMEProvisioner
}
