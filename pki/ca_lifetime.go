// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"time"

	"github.com/smallstep/certificates/authority/provisioner"
	casapi "github.com/smallstep/certificates/cas/apiv1"
	"github.com/smallstep/certificates/cas/softcas"

	"github.com/cleatd/cleat/pki/internal/profile"
)

// No certificate outlives the intermediate that signs it. A lifetime that would is shortened,
// and the certificate then records the requested TTL. Renewals ask for that TTL again, so that
// the holder has its full lifetime back once the CA is replaced, and never more than it was
// granted. The certificates above the intermediate set no limit: a company may renew them with
// the same keys, and the cluster does not learn of that.

// signingService signs for smallstep's authority. Every leaf certificate passes through it,
// whichever API requested it.
type signingService struct {
	*softcas.SoftCAS
	ca func() *issuer
}

func newSigningService(ca func() *issuer) signingService {
	return signingService{ca: ca, SoftCAS: &softcas.SoftCAS{CertificateSigner: func() ([]*x509.Certificate, crypto.Signer, error) {
		return ca().chainAndSigner()
	}}}
}

// CreateCertificate signs the template, whose validity the caller has set.
func (s signingService) CreateCertificate(r *casapi.CreateCertificateRequest) (*casapi.CreateCertificateResponse, error) {
	return s.sign(r, false)
}

func (s signingService) sign(r *casapi.CreateCertificateRequest, renewal bool) (*casapi.CreateCertificateResponse, error) {
	i := s.ca() // read once, so that the CA that limits the lifetime is the one that signs
	if err := i.limitLifetime(r.Template, renewal); err != nil {
		return nil, err
	}
	return (&softcas.SoftCAS{CertificateSigner: i.chainAndSigner}).CreateCertificate(r)
}

// RenewCertificate signs the template, which has the extensions of the old certificate.
func (s signingService) RenewCertificate(r *casapi.RenewCertificateRequest) (*casapi.RenewCertificateResponse, error) {
	now, ttl := time.Now(), cmp.Or(shorteningOf(r.Template.ExtraExtensions).requested, r.Lifetime)
	r.Template.NotBefore, r.Template.NotAfter = now.Add(-r.Backdate), now.Add(ttl)
	made, err := s.sign(&casapi.CreateCertificateRequest{Template: r.Template, Lifetime: ttl, Backdate: r.Backdate}, true)
	if err != nil {
		return nil, err
	}
	return &casapi.RenewCertificateResponse{Certificate: made.Certificate, CertificateChain: made.CertificateChain}, nil
}

func (i *issuer) chainAndSigner() ([]*x509.Certificate, crypto.Signer, error) {
	return i.chain, i.signer, i.locked
}

// limitLifetime shortens the template's validity to the CA's.
func (i *issuer) limitLifetime(template *x509.Certificate, renewal bool) error {
	if err := i.checkExpiry(); err != nil {
		return err
	}
	end := i.intermediate.NotAfter
	if !template.NotAfter.After(end) {
		return recordShortening(template.ExtraExtensions, shortening{})
	}
	if !template.NotBefore.Before(end) { // an ACME order may choose the beginning
		return fmt.Errorf("%w: the CA expires at %s, before the certificate would become valid", ErrTTL, profile.FormatTime(end))
	}
	requested := template.NotAfter.Sub(issuedAt(template)).Truncate(time.Second)
	template.NotAfter = end
	return recordShortening(template.ExtraExtensions, shortening{requested, renewal})
}

func (g generation) firstIntermediateToExpire() *x509.Certificate {
	return slices.MinFunc(append([]*x509.Certificate{g.intermediate}, g.between...), func(x, y *x509.Certificate) int { return x.NotAfter.Compare(y.NotAfter) })
}

// checkExpiry fails if the CA has less than the shortest TTL left. A certificate from the
// CA's last second would be due for renewal at once.
func (i *issuer) checkExpiry() error {
	if end := i.intermediate.NotAfter; time.Until(end) < profile.MinTTL {
		return expiredCAError{end, i.imported()}
	}
	return nil
}

// maxRenewalThrottle is the longest time for which throttleRenewal refuses a certificate.
const maxRenewalThrottle = time.Hour

// throttleRenewal refuses to repeat a renewal that cannot extend the certificate. A daemon that
// renews at a fixed time before the expiry, as step ca renew --expires-in does, finds each
// shortened certificate due. It would renew, and reload its service, in a loop for weeks.
func (i *issuer) throttleRenewal(held *x509.Certificate) error {
	if !shorteningOf(held.Extensions).renewal || !bytes.Equal(held.AuthorityKeyId, i.intermediate.SubjectKeyId) {
		return nil
	}
	issued := issuedAt(held)
	if next := issued.Add(min(held.NotAfter.Sub(issued)/2, maxRenewalThrottle)); time.Now().Before(next) {
		return fmt.Errorf("%w: the certificate was just renewed, and is valid until the CA expires at %s; replace the CA, or renew again after %s",
			ErrTTL, profile.FormatTime(held.NotAfter), profile.FormatTime(next))
	}
	return nil
}

func (i *issuer) imported() bool { return i.record.RootKey == nil }

// Imported reports whether an external CA signed the intermediate that issues.
func (a *Authority) Imported() bool { return a.ca().imported() }

// Expired returns an error if the intermediate has expired, so that the CA issues no
// certificates. The error is an ErrTTL.
func (a *Authority) Expired() error { return a.ca().checkExpiry() }

// expiredCAError is an ErrTTL: no TTL is short enough.
type expiredCAError struct {
	at       time.Time
	imported bool
}

func (e expiredCAError) Error() string {
	replace := "replace the CA with cleatctl ca rotate --root"
	if e.imported {
		replace = "have a new intermediate signed, beginning with cleatctl ca import --csr"
	}
	return fmt.Sprintf("pki: the CA expired at %s; check this member's clock, and if it is right, %s", profile.FormatTime(e.at), replace)
}

func (expiredCAError) Unwrap() error { return ErrTTL }

// shortening is what a shortened certificate records among the key-value pairs of smallstep's
// provisioner extension, which every certificate has. Older versions ignore the pairs.
type shortening struct {
	requested time.Duration // 0: the certificate was not shortened
	renewal   bool          // it is the result of step's renewal
}

const requestedTTLKey, renewalKey = "requested-ttl", "renewal"

// recordShortening replaces the pairs of the provisioner extension.
func recordShortening(extensions []pkix.Extension, s shortening) error {
	mark, marked := provisioner.GetProvisionerExtension(&x509.Certificate{Extensions: extensions})
	if !marked {
		return nil
	}
	mark.KeyValuePairs = nil
	if s.requested > 0 {
		mark.KeyValuePairs = []string{requestedTTLKey, s.requested.String()}
	}
	if s.renewal {
		mark.KeyValuePairs = append(mark.KeyValuePairs, renewalKey, "true")
	}
	encoded, err := mark.ToExtension()
	if err != nil {
		return fmt.Errorf("encode the requested TTL: %w", err)
	}
	extensions[slices.IndexFunc(extensions, func(e pkix.Extension) bool { return e.Id.Equal(encoded.Id) })] = encoded
	return nil
}

func shorteningOf(extensions []pkix.Extension) shortening {
	mark, marked := provisioner.GetProvisionerExtension(&x509.Certificate{Extensions: extensions})
	if !marked || len(mark.KeyValuePairs) < 2 || mark.KeyValuePairs[0] != requestedTTLKey {
		return shortening{}
	}
	ttl, err := time.ParseDuration(mark.KeyValuePairs[1])
	if err != nil || ttl < profile.MinTTL {
		return shortening{}
	}
	return shortening{min(ttl, profile.MaxTTL), slices.Contains(mark.KeyValuePairs, renewalKey)}
}
