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
	"github.com/cleatd/cleat/pki/internal/revocation"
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
// or ErrCertificateRequest, ErrPublicKey, or ErrName if the request contains
// another name; then no use is counted.
func (a *Authority) Login(ctx context.Context, r LoginRequest) ([]*x509.Certificate, error) {
	csr, err := profile.ParseRequest(r.CSR)
	if err != nil {
		return nil, err
	}
	redemption := token.Redemption{Token: r.Token, Key: csr.RawSubjectPublicKeyInfo, Time: r.Time, Login: true}
	chain, err := a.issueDraft(ctx, func() (draft, error) {
		info, use, err := a.tokens.PrepareUse(ctx, redemption)
		if err != nil {
			return draft{}, err
		}
		d, err := a.signClient(ctx, csr, info.Client, cmp.Or(info.CertTTL, a.config.ClientTTL))
		d.ops, d.family = append(d.ops, use), revocation.LoginFamily(r.Token.ID(), redemption.Key)
		return d, err
	})
	if err != nil {
		return nil, err
	}
	a.auditIssued(ctx, chain[0], audit.Event{Kind: audit.Issue, Message: "client logged in", Token: r.Token.ID()[:16]})
	return chain, nil
}

// RenewClient issues a certificate that replaces the one that a client has shown in
// a handshake. It has the same name and TTL, and the key of the request, which may
// be new. The error is a [*Refusal] if the certificate is not a valid client
// certificate (see VerifyIssued), ErrCertificateRequest, ErrPublicKey, or
// ErrName if the request contains another name.
func (a *Authority) RenewClient(ctx context.Context, shown *x509.Certificate, request []byte) ([]*x509.Certificate, error) {
	csr, err := profile.ParseRequest(request)
	if err != nil {
		return nil, err
	}
	chain, err := a.issueDraft(ctx, func() (draft, error) {
		p, err := a.VerifyIssued(ctx, shown)
		if err != nil {
			return draft{}, err
		}
		if p != Client {
			why := "is not a client certificate: it has the profile " + string(p)
			return draft{}, refuseCertificate(shown, ReasonWrongUsage, why)
		}
		d, err := a.signClient(ctx, csr, shown.Subject.CommonName, requestedTTL(shown))
		d.predecessor = shown
		return d, err
	})
	if err != nil {
		return nil, err
	}
	a.auditIssued(ctx, chain[0], audit.Event{
		Kind: audit.Renew, Message: "client certificate renewed", Detail: replacesDetail + shown.SerialNumber.String(),
	})
	return chain, nil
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

// signClient signs a certificate for the name, unless the request asks for another one.
func (a *Authority) signClient(
	ctx context.Context, csr *x509.CertificateRequest, name string, ttl time.Duration,
) (draft, error) {
	if requested := csr.Subject.CommonName; requested != "" && requested != name {
		return draft{}, fmt.Errorf("%w: requested %s, only %q is allowed", ErrName, profile.QuoteName(requested), name)
	}
	return a.signDraft(ctx, csr, Client, profile.Subject{Name: name}, ttl)
}
