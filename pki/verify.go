// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
)

// The reasons of a refusal, which are also metric labels.
const (
	ReasonNoCertificate    = "no_certificate"
	ReasonUnknownAuthority = "unknown_authority"
	ReasonExpired          = "expired"
	ReasonNotYetValid      = "not_yet_valid"
	ReasonWrongUsage       = "wrong_usage"
	ReasonRevoked          = "revoked"
	ReasonBadCertificate   = "bad_certificate"

	// For requests, not handshakes.
	ReasonNotAdmitted = "not_admitted" // a machine may not join
	ReasonNotGiven    = "not_given"    // a certificate is not issued
)

// Refusal is the error of a handshake whose certificate was refused.
type Refusal struct {
	reason string
	text   string
}

// Error names the certificate and says what is wrong with it.
func (r *Refusal) Error() string { return "pki: " + r.text }

// Reason is one of the Reason constants, for metrics.
func (r *Refusal) Reason() string { return r.reason }

// RefusalReason returns the reason if a handshake failed because of the other side's
// certificate, or else "".
func RefusalReason(err error) string {
	var refusal *Refusal
	switch {
	case err == nil:
		return ""
	case errors.As(err, &refusal):
		return refusal.reason
	// crypto/tls makes these checks before it calls VerifyConnection, and has no
	// error types for them. A test fails if the texts change.
	case strings.Contains(err.Error(), "client didn't provide a certificate"):
		return ReasonNoCertificate
	case strings.Contains(err.Error(), "client certificate"), strings.Contains(err.Error(), "client sent certificate"):
		return ReasonBadCertificate
	}
	return ""
}

// trust decides which certificates this member accepts, from memory. It is safe for
// concurrent use.
type trust struct {
	cluster   uint64
	ca        func() *issuer
	revoked   *revocation.Set
	isRemoved func(member uint64) bool // nil: none was removed
}

// verifyClient accepts clients, and members, which are clients of one another.
func (t *trust) verifyClient(c tls.ConnectionState) error {
	leaf, err := peerCertificate(c)
	if err != nil {
		return err
	}
	return t.verifyHolder(leaf, x509.ExtKeyUsageClientAuth)
}

// verifyHolder is verify, and also refuses members of other clusters and removed ones.
func (t *trust) verifyHolder(leaf *x509.Certificate, usages ...x509.ExtKeyUsage) error {
	if err := t.verify(leaf, usages...); err != nil || len(leaf.URIs) == 0 {
		return err
	}
	return t.checkMember(leaf)
}

// verifyPeer accepts members of this cluster.
func (t *trust) verifyPeer(c tls.ConnectionState) error {
	leaf, err := peerCertificate(c)
	if err != nil {
		return err
	}
	return t.verifyMember(leaf)
}

// verifyMember accepts only a valid certificate of a member of this cluster.
func (t *trust) verifyMember(leaf *x509.Certificate) error {
	if err := t.verify(leaf, x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth); err != nil {
		return err
	}
	return t.checkMember(leaf)
}

// verifyRemoved accepts only removed members of this cluster. Their certificates may
// have expired or been revoked. Everybody else is refused as by verifyPeer, so that
// only the holder of a member's key learns of its removal.
func (t *trust) verifyRemoved(c tls.ConnectionState) error {
	leaf, cluster, member, err := t.signedMember(c)
	if err == nil && (cluster != t.cluster || !t.removed(member)) {
		return refuseCertificate(leaf, ReasonBadCertificate, "is not that of a removed member of this cluster")
	}
	return err
}

// verifySuperseded is verifyRemoved for members of the cluster from which this one was
// recovered. Member IDs are random, so no other cluster has them.
func (t *trust) verifySuperseded(c tls.ConnectionState) error {
	leaf, cluster, member, err := t.signedMember(c)
	if err == nil && (cluster == t.cluster || !t.removed(member)) {
		return refuseCertificate(leaf, ReasonBadCertificate, "is not that of a member that a recovery has removed")
	}
	return err
}

func (t *trust) removed(member uint64) bool {
	return t.isRemoved != nil && t.isRemoved(member)
}

// signedMember returns the member of the other side, if this CA has signed its
// certificate.
func (t *trust) signedMember(c tls.ConnectionState) (leaf *x509.Certificate, cluster, member uint64, err error) {
	leaf, err = peerCertificate(c)
	if err != nil {
		return nil, 0, 0, err
	}
	if err := t.verifySignature(leaf); err != nil {
		return nil, 0, 0, err
	}
	cluster, member, err = parseMember(leaf)
	return leaf, cluster, member, err
}

// ClaimedMember returns the cluster and the member that the other side's certificate
// names, or zeros. It verifies nothing.
func ClaimedMember(c tls.ConnectionState) (cluster, member uint64) {
	if leaf, err := peerCertificate(c); err == nil {
		return profile.Member(leaf)
	}
	return 0, 0
}

func peerCertificate(c tls.ConnectionState) (*x509.Certificate, error) {
	if len(c.PeerCertificates) == 0 {
		return nil, &Refusal{ReasonNoCertificate, "no certificate was presented"}
	}
	return c.PeerCertificates[0], nil
}

// verify checks that this CA signed the certificate, that it is valid now and not
// revoked, and that it has all usages. The chain ends at the CA's intermediate,
// whose own chain was verified when the CA was opened. That halves the cost of a
// handshake, and intermediates from the other side are ignored.
func (t *trust) verify(leaf *x509.Certificate, usages ...x509.ExtKeyUsage) error {
	if err := t.verifySignature(leaf); err != nil {
		return err
	}
	now := time.Now()
	if now.Before(leaf.NotBefore) {
		return refuseCertificate(leaf, ReasonNotYetValid, "is valid only from "+leaf.NotBefore.UTC().Format(time.RFC3339))
	}
	if now.After(leaf.NotAfter) {
		return refuseCertificate(leaf, ReasonExpired, "expired at "+leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	if t.revoked.Has(leaf.SerialNumber) || t.revoked.HasOutside(leaf) { // an outside CA may have been imported since
		return refuseCertificate(leaf, ReasonRevoked, "was revoked")
	}
	for _, usage := range usages {
		if !slices.Contains(leaf.ExtKeyUsage, usage) {
			return refuseCertificate(leaf, ReasonWrongUsage, "is not valid for this listener")
		}
	}
	return nil
}

// verifySignature checks that this CA signed the certificate, as of a time at which
// the certificate was valid. Otherwise an expired certificate of another CA would be
// reported as an expired one of this CA.
func (t *trust) verifySignature(leaf *x509.Certificate) error {
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots:       t.ca().intermediatePool,
		CurrentTime: clamp(time.Now(), leaf.NotBefore, leaf.NotAfter),
		KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err != nil {
		return refuseCertificate(leaf, verificationReason(err), err.Error())
	}
	return nil
}

func verificationReason(err error) string {
	var (
		authority x509.UnknownAuthorityError
		invalid   x509.CertificateInvalidError
	)
	switch {
	case errors.As(err, &authority):
		return ReasonUnknownAuthority
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return ReasonExpired // the intermediate has expired
	}
	return ReasonBadCertificate
}

func refuseCertificate(leaf *x509.Certificate, reason, what string) error {
	return &Refusal{reason, fmt.Sprintf("certificate %s of %s: %s", leaf.SerialNumber, profile.QuoteName(leaf.Subject.CommonName), what)}
}

func clamp(t, from, to time.Time) time.Time {
	if t.Before(from) {
		return from
	}
	if t.After(to) {
		return to
	}
	return t
}

// MemberOf returns the member at the other end of a peer connection. The error is
// ErrNotMember if there is no member's certificate.
func MemberOf(c tls.ConnectionState) (uint64, error) {
	leaf, err := peerCertificate(c)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	_, id, err := parseMember(leaf)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	return id, nil
}

// parseMember returns the member that the certificate names. It does not verify the
// signature.
func parseMember(leaf *x509.Certificate) (cluster, member uint64, err error) {
	if len(leaf.URIs) == 0 {
		return 0, 0, refuseCertificate(leaf, ReasonWrongUsage, "is not a member certificate")
	}
	cluster, member = profile.Member(leaf)
	if member == 0 {
		return 0, 0, refuseCertificate(leaf, ReasonBadCertificate, "does not name a member")
	}
	return cluster, member, nil
}

// checkMember accepts the certificate of a member of this cluster that was not
// removed.
func (t *trust) checkMember(leaf *x509.Certificate) error {
	cluster, member, err := parseMember(leaf)
	if err != nil {
		return err
	}
	if cluster != t.cluster {
		return refuseCertificate(leaf, ReasonBadCertificate, "is not that of a member of this cluster")
	}
	if t.removed(member) {
		return refuseCertificate(leaf, ReasonRevoked, "is that of a member that was removed from the cluster")
	}
	return nil
}
