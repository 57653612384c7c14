// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"strings"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
)

type (
	// Revocation is when and why a certificate was revoked.
	Revocation = revocation.Revocation
	// RevokeRequest selects the certificates to revoke.
	RevokeRequest = revocation.RevokeRequest
	// RevokeResult is what a revocation has covered.
	RevokeResult = revocation.Result
)

// CheckReasonCode returns ErrRevocationReason for a code that is not that of a reason
// which Revoke accepts. Verifiers read removeFromCRL (8) in a full list as "not revoked".
func CheckReasonCode(code int) error { return revocation.CheckReasonCode(code) }

// Revoke revokes all certificates and tokens of a name, or one certificate with its family:
// those that it renews, and all their renewals. The reason "superseded" spares the family.
// Each member refuses the certificates, and
// closes their connections, as soon as its state has the revocation. An earlier revocation
// keeps its time. It keeps its reason if an administrator gave it, or if this request
// gives none.
//
// The error is ErrRevocationReason, ErrCertificateUnknown, or ErrCertificateExpired
// if all selected certificates have expired. Any other error is the ledger's; the
// certificates may then be revoked.
func (a *Authority) Revoke(ctx context.Context, r RevokeRequest) (RevokeResult, error) {
	c, err := x509.ParseCertificate(r.DER)
	if !r.Outside || err != nil || a.trust.verifySignature(c) == nil {
		return a.issued.Revoke(ctx, r)
	}
	recorded, _, err := a.issued.Lookup(ctx, c.SerialNumber)
	if err != nil {
		return RevokeResult{}, err
	}
	if bytes.Equal(recorded, c.Raw) { // it is of a dropped generation, and may have valid renewals
		return a.issued.Revoke(ctx, r)
	}
	// Revoking a root by mistake would shut out all of its clients for good.
	if certificate.IsSelfSigned(c) {
		return RevokeResult{}, fmt.Errorf("%w: %q is a root: to refuse its clients, remove it from trusted-ca-file",
			ErrCertificateUnknown, c.Subject)
	}
	revoked, err := a.issued.RevokeOutside(ctx, c, r)
	return RevokeResult{Certificates: revoked}, err
}

// ListRevokedOutside returns the revoked certificates of outside CAs.
func (a *Authority) ListRevokedOutside(ctx context.Context) ([]IssuedCertificate, error) {
	return a.issued.ListOutside(ctx)
}

// RevokedOutside reports, from memory, whether a certificate of an outside CA is revoked.
// The cluster's own CAs count as revoked; see IsOwnCA.
func (a *Authority) RevokedOutside(c *x509.Certificate) bool {
	if a.ca().trusts(c) && a.Revoked(c) { // its CA was imported after the handshake
		return true
	}
	return a.revoked.HasOutside(c) || a.IsOwnCA(c)
}

// IsOwnCA reports whether c is named as a root or an intermediate of this cluster, of any
// generation. Such a CA must not count as an outside one, or trust in its root would admit a
// generation that a rotation has dropped.
func (a *Authority) IsOwnCA(c *x509.Certificate) bool {
	named := func(kind string) bool {
		return strings.HasPrefix(c.Subject.CommonName, caName(kind, a.config.ClusterID))
	}
	return c.IsCA && (named("intermediate") || named("root"))
}

// RevokeMember revokes the certificates of a removed member, for applications that use
// the revocation list. cleat's listeners refuse a removed member by its id.
func (a *Authority) RevokeMember(ctx context.Context, member uint64) error {
	return a.issued.RevokeMember(ctx, member)
}

// RevokeCertificate revokes a certificate with its family, as Revoke does, for its holder
// or for the bearer of a token; the caller has checked the permission. The code is that of
// the reason in RFC 5280. The error is ErrRevocationReason, ErrAlreadyRevoked,
// or the ledger's.
func (a *Authority) RevokeCertificate(ctx context.Context, leaf *x509.Certificate, code int, reason, by string) error {
	return a.issued.RevokeCertificate(ctx, leaf, code, reason, by)
}

// Revoked reports, from memory, whether the connections of an accepted certificate
// must be closed: it was revoked, its member was removed, or it is a client's and
// its CA generation was dropped, or it has expired and a later one of its name was revoked.
// (A member's certificate of a dropped generation is no reason: the member has a new
// one, and its older connections to the peer listener may complete their requests.)
func (a *Authority) Revoked(leaf *x509.Certificate) bool {
	if a.revoked.Has(leaf.SerialNumber) || len(leaf.URIs) == 0 && (a.dropped(leaf) || a.revoked.HasExpiredOfName(leaf)) {
		return true
	}
	_, member := profile.Member(leaf)
	return member != 0 && a.trust.removed(member)
}

// RevokedClient is Revoked for the client listener, which also refuses a member's certificate
// of a dropped generation: whoever has stolen the old CA can sign one.
func (a *Authority) RevokedClient(leaf *x509.Certificate) bool {
	return a.Revoked(leaf) || a.dropped(leaf)
}

// dropped reports whether a rotation has dropped the generation of an accepted certificate. The
// revocations know that as soon as this member's state does, and the issuer a little later.
func (a *Authority) dropped(leaf *x509.Certificate) bool {
	return !a.ca().trusts(leaf) || a.revoked.HasIssuerOf(leaf)
}

// RevocationsChanged returns a channel that is closed when the revoked certificates
// change. Removals of members do not close it.
func (a *Authority) RevocationsChanged() <-chan struct{} {
	return a.revoked.Changed()
}

// FollowRevocations keeps the revocations in memory up to date with this member's
// state until ctx is done. It returns at once without Config.Replica. Its error is the
// state's.
func (a *Authority) FollowRevocations(ctx context.Context) error {
	return a.revoked.Follow(ctx, a.own.renewIfRevoked)
}

// LoadRevocations makes Revoked and RevokedOutside reflect this member's present state, without
// the delay of FollowRevocations. Its error is the state's.
func (a *Authority) LoadRevocations() error { return a.revoked.Load() }

// CRL returns the newest revocation list of an issuer, in DER, from this member's state. The
// issuer is its key id in hexadecimal, as in the authority key id of the
// certificates; "" is the current issuer. The error is ErrNoCRL, or the state's.
func (a *Authority) CRL(issuer string) ([]byte, error) {
	if a.config.Replaying != nil && a.config.Replaying() {
		return nil, ErrReplaying
	}
	if issuer == "" {
		issuer = revocation.KeyID(a.ca().intermediate)
	}
	return a.revoked.CRL(issuer)
}

// PublishCRLs keeps the revocation lists up to date while this member leads, until
// ctx is done. A list is replaced when a certificate is revoked, when the issuer
// changes, and every day.
func (a *Authority) PublishCRLs(ctx context.Context) error {
	return a.crls.Run(ctx)
}
