// SPDX-License-Identifier: Apache-2.0

package pki

import (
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

// No certificate outlives its CA. A lifetime that would is shortened, and the certificate
// then records the requested TTL. Renewals ask for that TTL again, so that the holder has
// its full lifetime back once the CA is replaced, and never more than it was granted.
//
// Holders renew after at least half of a lifetime, so each renewal at least halves the time
// until the CA expires. That makes at most 25 renewals in the CA's last year.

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
	i := s.ca() // read once, so that the CA that limits the lifetime is the one that signs
	if err := i.limitLifetime(r.Template); err != nil {
		return nil, err
	}
	return (&softcas.SoftCAS{CertificateSigner: i.chainAndSigner}).CreateCertificate(r)
}

// RenewCertificate signs the template, which has the extensions of the old certificate.
func (s signingService) RenewCertificate(r *casapi.RenewCertificateRequest) (*casapi.RenewCertificateResponse, error) {
	now, ttl := time.Now(), cmp.Or(recordedTTL(r.Template.ExtraExtensions), r.Lifetime)
	r.Template.NotBefore, r.Template.NotAfter = now.Add(-r.Backdate), now.Add(ttl)
	made, err := s.CreateCertificate(&casapi.CreateCertificateRequest{Template: r.Template, Lifetime: ttl, Backdate: r.Backdate})
	if err != nil {
		return nil, err
	}
	return &casapi.RenewCertificateResponse{Certificate: made.Certificate, CertificateChain: made.CertificateChain}, nil
}

func (i *issuer) chainAndSigner() ([]*x509.Certificate, crypto.Signer, error) {
	return i.chain, i.signer, i.locked
}

// limitLifetime shortens the template's validity to the CA's.
func (i *issuer) limitLifetime(template *x509.Certificate) error {
	p := profile.Of(template)
	if err := i.checkExpiry(p); err != nil {
		return err
	}
	end := i.expiry(p)
	if !template.NotAfter.After(end) {
		return recordTTL(template.ExtraExtensions, 0)
	}
	if !template.NotBefore.Before(end) { // an ACME order may choose the beginning
		return fmt.Errorf("%w: the CA expires at %s, before the certificate would become valid", ErrTTL, profile.FormatTime(end))
	}
	requested := template.NotAfter.Sub(issuedAt(template)).Truncate(time.Second)
	template.NotAfter = end
	return recordTTL(template.ExtraExtensions, requested)
}

// expiry returns the latest time until which a certificate of the profile can be verified.
// Clients verify the whole chain. Members verify one another only up to the intermediate,
// so they keep their quorum, and can replace the CA, if a certificate above it has expired.
func (g generation) expiry(p Profile) time.Time {
	if p == Peer {
		return g.intermediate.NotAfter
	}
	return firstToExpire(g.root, g.firstIntermediateToExpire()).NotAfter
}

func (g generation) firstIntermediateToExpire() *x509.Certificate {
	return firstToExpire(append([]*x509.Certificate{g.intermediate}, g.between...)...)
}

func firstToExpire(certs ...*x509.Certificate) *x509.Certificate {
	return slices.MinFunc(certs, func(x, y *x509.Certificate) int { return x.NotAfter.Compare(y.NotAfter) })
}

// checkExpiry fails if the CA has less than the shortest TTL left. A certificate from the
// CA's last second would be due for renewal at once.
func (i *issuer) checkExpiry(p Profile) error {
	if end := i.expiry(p); time.Until(end) < profile.MinTTL {
		return expiredCAError{end, i.imported()}
	}
	return nil
}

func (i *issuer) imported() bool { return i.record.RootKey == nil }

// Imported reports whether an external CA signed the intermediate that issues.
func (a *Authority) Imported() bool { return a.ca().imported() }

// Expired returns an error if a certificate in the CA's chain has expired, so that it
// issues no certificates to clients. The error is an ErrTTL.
func (a *Authority) Expired() error { return a.ca().checkExpiry(Client) }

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

// requestedTTLKey is the key of the requested TTL among the key-value pairs of smallstep's
// provisioner extension, which every certificate has. Older versions ignore the pair.
const requestedTTLKey = "requested-ttl"

// recordTTL writes the TTL into the provisioner extension, or removes it if it is 0.
func recordTTL(extensions []pkix.Extension, ttl time.Duration) error {
	mark, marked := provisioner.GetProvisionerExtension(&x509.Certificate{Extensions: extensions})
	if !marked {
		return nil
	}
	mark.KeyValuePairs = nil
	if ttl > 0 {
		mark.KeyValuePairs = []string{requestedTTLKey, ttl.String()}
	}
	encoded, err := mark.ToExtension()
	if err != nil {
		return fmt.Errorf("encode the requested TTL: %w", err)
	}
	extensions[slices.IndexFunc(extensions, func(e pkix.Extension) bool { return e.Id.Equal(encoded.Id) })] = encoded
	return nil
}

// recordedTTL returns the TTL that was requested for a shortened certificate, else 0.
func recordedTTL(extensions []pkix.Extension) time.Duration {
	mark, marked := provisioner.GetProvisionerExtension(&x509.Certificate{Extensions: extensions})
	if !marked || len(mark.KeyValuePairs) < 2 || mark.KeyValuePairs[0] != requestedTTLKey {
		return 0
	}
	ttl, err := time.ParseDuration(mark.KeyValuePairs[1])
	if err != nil || ttl < profile.MinTTL {
		return 0
	}
	return min(ttl, profile.MaxTTL)
}
