// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/smallstep/certificates/authority"
	"github.com/smallstep/certificates/authority/config"
	"github.com/smallstep/certificates/authority/provisioner"
	"github.com/smallstep/certificates/db"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// issuer is the opened CA: the certificates and the intermediate's key. It never
// changes and is safe for concurrent use.
type issuer struct {
	generation                           // the one that issues
	generations      []generation        // all that are trusted, the one that issues first
	roots            []*x509.Certificate // of all generations, without duplicates
	intermediatePool *x509.CertPool      // only these may have signed what listeners accept
	bundle           []byte              // the roots in PEM
	record           caRecord            // as in the ledger, with sealed keys
	signer           crypto.Signer       // the intermediate's key; nil if locked
	locked           error               // why this member cannot sign; nil if it can
	other            *issuer             // during a rotation the other generation, with its signer; else nil
	ledger           Ledger              // records certificates
}

// newIssuer opens the CA of a record. A nil signer gives an issuer that cannot sign.
func newIssuer(l Ledger, record caRecord, signer crypto.Signer) (*issuer, error) {
	generations, err := record.generations()
	if err != nil {
		return nil, err
	}
	i := &issuer{
		generation: generations[0], generations: generations, roots: rootsOf(generations),
		intermediatePool: certificate.Pool(intermediatesOf(generations)...), record: record, signer: signer, ledger: l,
	}
	if signer != nil && !keyMatches(i.intermediate, signer) {
		return nil, fmt.Errorf("%w: the intermediate's key does not match its certificate", ErrSealed)
	}
	i.bundle = EncodePEM(i.roots...)
	return i, nil
}

// database returns smallstep's view of the ledger, whose calls are canceled with ctx.
func (i *issuer) database(ctx context.Context) *db.DB { return stepdb.New(ctx, i.ledger) }

// authority returns smallstep's authority for one request, because it does not pass the
// request's context to its database.
func (i *issuer) authority(ctx context.Context) (*authority.Authority, error) {
	profiles := provisioner.List{profileProvisioner{Peer}, profileProvisioner{Client}, profileProvisioner{Server}}
	a, err := newEmbedded(func() *issuer { return i }, profiles, authority.WithDatabase(i.database(ctx)))
	if err != nil {
		return nil, fmt.Errorf("open smallstep's authority: %w", err)
	}
	return a, nil
}

// newEmbedded returns smallstep's authority, which calls ca again for each signature.
func newEmbedded(ca func() *issuer, provisioners provisioner.List, options ...authority.Option) (*authority.Authority, error) {
	return authority.NewEmbedded(append(options,
		authority.WithConfig(&config.Config{AuthorityConfig: &config.AuthConfig{
			Provisioners: provisioners,
			Backdate:     &provisioner.Duration{Duration: certificate.Backdate},
		}}),
		authority.WithX509RootCerts(ca().roots...),
		authority.WithX509CAService(newSigningService(ca)),
		authority.WithX509IntermediateCerts(intermediatesOf(ca().generations)...),
		authority.WithQuietInit(),
	)...)
}

// withoutLedger returns a copy of the issuer that records nothing, for this member's
// own certificate when there is no quorum.
func (i *issuer) withoutLedger() *issuer {
	out := *i
	out.ledger = ledger.Discard{}
	return &out
}

// sign issues a certificate, records it in the ledger, and returns its chain. The
// caller has checked the request. The certificate expires with the CA at the latest.
func (i *issuer) sign(ctx context.Context, csr *x509.CertificateRequest, p Profile, s profile.Subject, ttl time.Duration) ([]*x509.Certificate, error) {
	if i.locked != nil {
		return nil, i.locked
	}
	if err := i.checkExpiry(); err != nil {
		return nil, err
	}
	if p == Peer {
		if err := i.checkNameConstraints(s); err != nil {
			return nil, err
		}
	}
	a, err := i.authority(ctx)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	options := profileProvisioner{p}.options(s, now.Add(-certificate.Backdate), roundUp(now.Add(ttl)))
	return a.SignWithContext(ctx, csr, provisioner.SignOptions{}, options...)
}

// roundUp returns the next full second, the precision of certificates. Truncated, a
// life of two seconds would become one.
func roundUp(t time.Time) time.Time {
	return t.Add(time.Second - time.Nanosecond).Truncate(time.Second)
}

// EncodePEM returns the certificates as PEM blocks.
func EncodePEM(certs ...*x509.Certificate) []byte { return certificate.Encode(certs...) }
