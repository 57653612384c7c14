// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/token"
)

// LoginRequest is a user's request for a certificate.
type LoginRequest struct {
	Token Token
	CSR   []byte // DER; its key is used, and a common name must match the token's
	Time  time.Time
}

// Login redeems a login token for a certificate with the name in the token. A
// repeated request with the same key counts once. The error is one of token.Table.Redeem's,
// or ErrCertificateRequest, ErrPublicKey, or ErrName if the request contains another
// name; then no use is counted.
func (a *Authority) Login(ctx context.Context, r LoginRequest) ([]*x509.Certificate, error) {
	csr, err := profile.ParseRequest(r.CSR)
	if err != nil {
		return nil, err
	}
	redemption := token.Redemption{Token: r.Token, Key: csr.RawSubjectPublicKeyInfo, Time: r.Time, Login: true}
	info, err := a.tokens.Check(ctx, redemption)
	if err != nil {
		return nil, err
	}
	if err := checkRequestedName(csr, info.Client); err != nil {
		return nil, err
	}
	info, _, err = a.tokens.Redeem(ctx, redemption)
	if err != nil {
		return nil, err
	}
	ttl := cmp.Or(info.CertTTL, a.config.ClientTTL)
	return a.issueClient(ctx, csr, info.Client, ttl, audit.Event{Kind: audit.Issue, Message: "client logged in", Token: info.ID[:16]})
}

// RenewClient issues a certificate that replaces the one that a client has shown in
// a handshake. It has the same name and TTL, and the key of the request, which may
// be new. The error is a [*Refusal] if the certificate is not a valid client
// certificate (see VerifyIssued), ErrCertificateRequest, ErrPublicKey, or ErrName if
// the request contains another name.
func (a *Authority) RenewClient(ctx context.Context, shown *x509.Certificate, request []byte) ([]*x509.Certificate, error) {
	csr, err := profile.ParseRequest(request)
	if err != nil {
		return nil, err
	}
	p, err := a.VerifyIssued(ctx, shown)
	if err != nil {
		return nil, err
	}
	if p != Client {
		return nil, refuseCertificate(shown, ReasonWrongUsage, "is not a client certificate: it has the profile "+string(p))
	}
	name := shown.Subject.CommonName
	if err := checkRequestedName(csr, name); err != nil {
		return nil, err
	}
	return a.issueClient(ctx, csr, name, requestedTTL(shown), audit.Event{Kind: audit.Renew, Message: "client certificate renewed", Detail: replacesDetail + shown.SerialNumber.String()})
}

// requestedTTL returns the TTL that was requested for a certificate. It reverses the
// shortening to the CA's expiry, and the rounding to full seconds at both ends, which
// would lengthen the life with each renewal.
func requestedTTL(leaf *x509.Certificate) time.Duration {
	if ttl := shorteningOf(leaf.Extensions).requested; ttl != 0 {
		return ttl
	}
	return min(max(leaf.NotAfter.Sub(issuedAt(leaf))-time.Second, profile.MinTTL), profile.MaxTTL)
}

func checkRequestedName(csr *x509.CertificateRequest, name string) error {
	if requested := csr.Subject.CommonName; requested != "" && requested != name {
		return fmt.Errorf("%w: requested %s, only %q is allowed", ErrName, profile.QuoteName(requested), name)
	}
	return nil
}

func (a *Authority) issueClient(ctx context.Context, csr *x509.CertificateRequest, name string, ttl time.Duration, event audit.Event) ([]*x509.Certificate, error) {
	chain, err := a.ca().sign(ctx, csr, Client, profile.Subject{Name: name}, ttl)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of %s: %w", name, err)
	}
	a.auditIssued(ctx, chain[0], event)
	return chain, nil
}
