// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/smallstep/certificates/authority"
	"github.com/smallstep/certificates/authority/provisioner"
	"github.com/smallstep/certificates/db"
	"go.step.sm/crypto/x509util"
	"golang.org/x/crypto/ssh"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/pki/internal/token"
)

// ACMEProvisioner is the name of the ACME provisioner in certificates and URL paths.
const ACMEProvisioner = "acme"

// StepAuthority is smallstep's authority for the HTTP API of package ca: it signs
// certificates that ACME has validated, and renews certificates. It always uses the
// current issuer.
type StepAuthority struct {
	*authority.Authority
	pki    *Authority
	cancel *context.CancelFunc // a pointer keeps the type comparable, as it was released
}

// NewStepAuthority returns a StepAuthority. ACME certificates are signed only if
// allowed returns nil; clients see its error.
func (a *Authority) NewStepAuthority(allowed func(*x509.Certificate) error) (*StepAuthority, error) {
	lifetime, cancel := context.WithCancel(context.Background())
	e := &StepAuthority{pki: a, cancel: &cancel}
	var err error
	provisioners := provisioner.List{a.acmeProvisioner(), renewableProfile{profileProvisioner{Client}}, renewableProfile{profileProvisioner{Server}}}
	e.Authority, err = newEmbedded(a.ca, provisioners,
		authority.WithX509Enforcers(provisioner.CertificateEnforcerFunc(func(cert *x509.Certificate) error {
			if err := profile.CheckKey(cert.PublicKey); err != nil {
				return err
			}
			return allowed(cert)
		})),
		authority.WithDatabase(stepDatabase{stepdb.New(lifetime, a.config.Ledger), a, lifetime}),
	)
	if err != nil {
		return nil, fmt.Errorf("open smallstep's authority for the CA listener: %w", err)
	}
	return e, nil
}

// Close cancels current and later renewals and revocations. Their own contexts do not
// reach the ledger through smallstep.
func (e *StepAuthority) Close() { (*e.cancel)() }

// acmeProvisioner issues server certificates for names that http-01 has validated.
// The other challenges are off: dns-01 would send queries for any name to any
// resolver, and tls-alpn-01 has the same requirements as http-01.
func (a *Authority) acmeProvisioner() *provisioner.ACME {
	life := func(d time.Duration) *provisioner.Duration { return &provisioner.Duration{Duration: d} }
	return &provisioner.ACME{
		Type: "ACME", Name: ACMEProvisioner, Challenges: []provisioner.ACMEChallenge{provisioner.HTTP_01},
		Claims:  &provisioner.Claims{MinTLSDur: life(profile.MinTTL), MaxTLSDur: life(a.config.ClientTTL), DefaultTLSDur: life(a.config.ClientTTL)},
		Options: &provisioner.Options{X509: &provisioner.X509Options{Template: profile.Templates[Server]}},
	}
}

// renewableProfile is a profile whose certificates the API renews.
// StepAuthority.Renew checks permissions before it calls smallstep.
type renewableProfile struct{ profileProvisioner }

func (renewableProfile) AuthorizeRenew(context.Context, *x509.Certificate) error { return nil }

// Renew replaces a certificate that its holder has shown in a handshake by one with
// the same names, profile and TTL. The key is the same unless another is given.
// Members renew their certificates themselves, not here. The error is that of
// VerifyIssued, ErrPublicKey, ErrProfile, ErrTTL if the CA has expired or the
// renewal is throttled, or the ledger's.
func (e *StepAuthority) Renew(ctx context.Context, held *x509.Certificate, key crypto.PublicKey) ([]*x509.Certificate, error) {
	chain, err := e.pki.issueDraft(ctx, func() (draft, error) {
		chain, err := e.signRenewal(ctx, held, key)
		if err != nil {
			return draft{}, err
		}
		recorder := &opRecorder{Ledger: e.pki.config.Ledger}
		err = stepdb.New(ctx, recorder).StoreRenewedCertificate(held, chain...)
		return draft{chain: chain, ops: recorder.ops, predecessor: held}, err
	})
	if err != nil {
		return nil, err
	}
	e.pki.auditIssued(ctx, chain[0], audit.Event{
		Kind: audit.Renew, Message: "certificate renewed", Detail: replacesDetail + held.SerialNumber.String(),
	})
	return chain, nil
}

func (e *StepAuthority) signRenewal(
	ctx context.Context, held *x509.Certificate, key crypto.PublicKey,
) ([]*x509.Certificate, error) {
	p, err := e.pki.VerifyIssued(ctx, held)
	if err != nil {
		return nil, err
	}
	if p == Peer {
		return nil, fmt.Errorf("%w: members renew their certificates themselves", ErrProfile)
	}
	if key != nil {
		if err := profile.CheckKey(key); err != nil {
			return nil, err
		}
	}
	if err := e.pki.Expired(); err != nil {
		return nil, err
	}
	if err := e.pki.ca().throttleRenewal(held); err != nil && key == nil {
		return nil, err
	}
	chain, err := e.RenewContext(ctx, held, key)
	if err != nil {
		return nil, fmt.Errorf("renew certificate %s: %w", held.SerialNumber, err)
	}
	return chain, nil
}

// stepDatabase records no certificates, which commitDraft does. Revocations, which only
// ACME makes here, go through RevokeCertificate.
type stepDatabase struct {
	*db.DB
	pki      *Authority
	lifetime context.Context
}

func (stepDatabase) StoreCertificateChain(provisioner.Interface, ...*x509.Certificate) error {
	return nil
}

func (stepDatabase) StoreRenewedCertificate(*x509.Certificate, ...*x509.Certificate) error {
	return nil
}

func (d stepDatabase) Revoke(r *db.RevokedCertificateInfo) error {
	leaf, err := d.GetCertificate(r.Serial)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(d.lifetime, stepdb.Timeout)
	defer cancel()
	if err = d.pki.RevokeCertificate(ctx, leaf, r.ReasonCode, r.Reason, ACMEProvisioner); errors.Is(err, ErrAlreadyRevoked) {
		return db.ErrAlreadyExists
	}
	return err
}

// IndexOrder returns the operation that records that an ACME order has proved a name. A
// revocation of that name then ends the order.
func IndexOrder(name, order string, expires time.Time) Op {
	return token.IndexGrant(name, orderGrant(order), expires)
}

func orderGrant(order string) string { return "ACME order " + order }

// RecordOrdered records the certificate of an ACME order in one commit with ops. The
// certificate must not reach the client before. It returns false if a condition has failed;
// the caller then tries again. The error is ErrTokenRevoked if a name was revoked since the
// order proved it, or the ledger's.
func (e *StepAuthority) RecordOrdered(
	ctx context.Context, leaf *x509.Certificate, order string, expires time.Time, ops ...Op,
) (bool, error) {
	a := e.pki
	spend, err := token.SpendGrant(ctx, a.config.Ledger, orderGrant(order), expires)
	if errors.Is(err, ErrTokenUsed) {
		return false, nil // another request has just completed the order
	}
	if err != nil {
		return false, err
	}
	recorder := &opRecorder{Ledger: a.config.Ledger, ops: append(slices.Clip(ops), spend)}
	by, err := e.LoadProvisionerByName(ACMEProvisioner)
	if err == nil {
		err = stepdb.New(ctx, recorder).StoreCertificateChain(by, leaf)
	}
	if err != nil {
		return false, fmt.Errorf("record certificate %s: %w", leaf.SerialNumber, err)
	}
	done, err := a.commitDraft(ctx, a.ca(), draft{chain: []*x509.Certificate{leaf}, ops: recorder.ops})
	if done {
		a.auditIssued(ctx, leaf, audit.Event{Kind: audit.Issue, Message: "certificate issued", By: ACMEProvisioner})
	}
	return done, err
}

// Ledger returns the ledger, in which package ca stores ACME's state in buckets that
// begin with "pki/acme".
func (a *Authority) Ledger() Ledger { return a.config.Ledger }

// ACMENonceKey returns the key that authenticates ACME nonces at all members.
func (a *Authority) ACMENonceKey() ([]byte, error) {
	i := a.ca()
	if i.locked != nil {
		return nil, i.locked
	}
	return token.DeriveSecret(i.signer, "ACME nonces")
}

// profileProvisioner is a profile in the form of a smallstep provisioner. smallstep
// finds it by the name in an extension of each certificate. It authorizes nothing
// itself: this package has checked permissions before it signs.
type profileProvisioner struct{ profile Profile }

var _ provisioner.Interface = profileProvisioner{}

// options returns what the authority needs to sign one certificate.
func (p profileProvisioner) options(s profile.Subject, notBefore, notAfter time.Time) []provisioner.SignOption {
	return []provisioner.SignOption{
		p,
		template{text: profile.Templates[p.profile], data: x509util.CreateTemplateData(s.Name, s.SANs)},
		provisioner.CertificateModifierFunc(func(cert *x509.Certificate, _ provisioner.SignOptions) error {
			cert.NotBefore, cert.NotAfter = notBefore, notAfter
			return p.mark(cert)
		}),
	}
}

// mark adds the extension that names the profile.
func (p profileProvisioner) mark(cert *x509.Certificate) error {
	mark := provisioner.Extension{Type: p.GetType(), Name: p.GetName()}
	extension, err := mark.ToExtension()
	if err != nil {
		return fmt.Errorf("encode the profile: %w", err)
	}
	cert.ExtraExtensions = append(cert.ExtraExtensions, extension)
	return nil
}

// template passes a certificate template to smallstep.
type template struct {
	text string
	data x509util.TemplateData
}

func (t template) Options(provisioner.SignOptions) []x509util.Option {
	return []x509util.Option{x509util.WithTemplate(t.text, t.data)}
}

func (p profileProvisioner) GetID() string { return string(p.profile) }

func (p profileProvisioner) GetIDForToken() string { return string(p.profile) }

func (p profileProvisioner) GetName() string { return string(p.profile) }

func (profileProvisioner) GetType() provisioner.Type { return provisioner.TypeJWK }

func (profileProvisioner) GetEncryptedKey() (_, _ string, _ bool) { return "", "", false }

func (profileProvisioner) Init(provisioner.Config) error { return nil }

func (p profileProvisioner) refuse() error {
	return fmt.Errorf("%w: %s certificates are not issued for tokens", ErrProfile, p.profile)
}

func (p profileProvisioner) GetTokenID(string) (string, error) { return "", p.refuse() }

func (p profileProvisioner) AuthorizeSign(context.Context, string) ([]provisioner.SignOption, error) {
	return nil, p.refuse()
}

func (p profileProvisioner) AuthorizeRevoke(context.Context, string) error { return p.refuse() }

func (p profileProvisioner) AuthorizeRenew(context.Context, *x509.Certificate) error {
	return p.refuse()
}

func (p profileProvisioner) AuthorizeSSHSign(context.Context, string) ([]provisioner.SignOption, error) {
	return nil, p.refuse()
}

func (p profileProvisioner) AuthorizeSSHRevoke(context.Context, string) error { return p.refuse() }

func (p profileProvisioner) AuthorizeSSHRenew(context.Context, string) (*ssh.Certificate, error) {
	return nil, p.refuse()
}

func (p profileProvisioner) AuthorizeSSHRekey(context.Context, string) (*ssh.Certificate, []provisioner.SignOption, error) {
	return nil, nil, p.refuse()
}
