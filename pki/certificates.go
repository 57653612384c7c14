// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"math/big"

	"github.com/smallstep/certificates/authority/provisioner"

	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
)

// IssuedCertificate is a certificate in the ledger, where it stays for a week after
// it expires.
type IssuedCertificate = revocation.IssuedCertificate

// ListIssued returns the certificates in the ledger that match, in the order in
// which they expire. A nil fits matches all.
func (a *Authority) ListIssued(ctx context.Context, fits func(IssuedCertificate) bool) ([]IssuedCertificate, error) {
	return a.issued.List(ctx, fits)
}

// FindIssued returns the certificate with a serial number, which may be decimal or
// hexadecimal, or else all certificates with that name. The error is
// ErrCertificateUnknown if there is none.
func (a *Authority) FindIssued(ctx context.Context, which string) ([]IssuedCertificate, error) {
	return a.issued.Find(ctx, which)
}

// ListUnrecorded returns the revoked serial numbers that have no certificate in the
// ledger: all for "", else the one that which names. They have no name and no DER, and
// expire with the intermediate.
func (a *Authority) ListUnrecorded(ctx context.Context, which string) ([]IssuedCertificate, error) {
	return a.issued.ListUnrecorded(ctx, which)
}

// VerifyIssued checks that this CA signed the certificate, that the ledger has it,
// that it is valid now and that it is not revoked. Smallstep checks the signature
// only before it renews a certificate. The error is a [*Refusal], or the ledger's.
func (a *Authority) VerifyIssued(ctx context.Context, leaf *x509.Certificate) (Profile, error) {
	if err := a.trust.verify(leaf); err != nil {
		return "", err
	}
	recorded, revoked, err := a.issued.Lookup(ctx, leaf.SerialNumber)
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
	raw, _, err := a.issued.Lookup(ctx, serial)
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

// IssuedByACME reports whether the certificate, or the first one that it renews, was
// issued by ACME.
func IssuedByACME(leaf *x509.Certificate) bool {
	mark, marked := provisioner.GetProvisionerExtension(leaf)
	return marked && mark.Name == ACMEProvisioner
}
