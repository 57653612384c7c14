// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"time"

	"github.com/smallstep/certificates/cas"
	casapi "github.com/smallstep/certificates/cas/apiv1"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// generation is a root with its intermediate. It never changes.
type generation struct {
	root         *x509.Certificate
	intermediate *x509.Certificate
	between      []*x509.Certificate // an imported CA's certificates between those two
	chain        []*x509.Certificate // sent after a leaf: the intermediate first
}

// generation parses the certificates and checks that they form a chain.
func (r generationRecord) generation() (generation, error) {
	var g generation
	for _, der := range append([][]byte{r.Intermediate}, r.Between...) {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return g, fmt.Errorf("intermediate certificate in the ledger: %w", err)
		}
		g.chain = append(g.chain, c)
	}
	g.intermediate, g.between = g.chain[0], g.chain[1:]
	var err error
	g.root, err = x509.ParseCertificate(r.Root)
	if err != nil {
		return g, fmt.Errorf("root certificate in the ledger: %w", err)
	}
	for n, c := range g.chain {
		issuer := g.root
		if n+1 < len(g.chain) {
			issuer = g.chain[n+1]
		}
		if err := c.CheckSignatureFrom(issuer); err != nil {
			return g, fmt.Errorf("intermediate certificate in the ledger: %w", err)
		}
	}
	if r.Cross == nil {
		return g, nil
	}
	cross, err := x509.ParseCertificate(r.Cross)
	if err != nil {
		return g, fmt.Errorf("cross-signed root in the ledger: %w", err)
	}
	if !bytes.Equal(cross.RawSubjectPublicKeyInfo, g.root.RawSubjectPublicKeyInfo) {
		return g, errors.New("cross-signed root in the ledger: it does not match the root")
	}
	g.chain = append(g.chain, cross)
	return g, nil
}

func (g generation) issued(leaf *x509.Certificate) bool {
	return leaf.CheckSignatureFrom(g.intermediate) == nil
}

// trusts reports whether one of the current generations issued the leaf, whose
// signature was verified in the handshake.
func (i *issuer) trusts(leaf *x509.Certificate) bool {
	return slices.ContainsFunc(i.generations, func(g generation) bool {
		return bytes.Equal(leaf.AuthorityKeyId, g.intermediate.SubjectKeyId)
	})
}

func rootsOf(generations []generation) []*x509.Certificate {
	var roots []*x509.Certificate
	for _, g := range generations {
		if !slices.ContainsFunc(roots, g.root.Equal) {
			roots = append(roots, g.root)
		}
	}
	return roots
}

func intermediatesOf(generations []generation) []*x509.Certificate {
	out := make([]*x509.Certificate, len(generations))
	for i, g := range generations {
		out[i] = g.intermediate
	}
	return out
}

// caTTL is the lifetime of a root and its intermediate.
const caTTL = 10 * 365 * 24 * time.Hour

// caEpoch is a time before any cluster existed. Every CA is valid at least from caEpoch
// until caTTL later, even if the clock of its first member is wrong. Members could not
// replace an invalid CA, because they could not connect to each other.
var caEpoch = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// minRootLife is the time that a root must have left for a new intermediate below
// it.
const minRootLife = 365 * 24 * time.Hour

// nextNumber is the number of the generation after this one. It makes the names of
// the certificates differ, since some applications find an issuer by its name alone.
func (g generationRecord) nextNumber() int { return max(g.Number, 1) + 1 }

// makeGeneration makes a root and an intermediate that expire together. The
// intermediate can sign leaves only. The root has no path length: its successor
// could not cross-sign it otherwise.
func makeGeneration(ctx context.Context, cluster uint64, number int, key clusterkey.Key) (generationRecord, error) {
	now := time.Now()
	root, err := createAuthority(ctx, casapi.RootCA, caTemplate("root", cluster, number, now, false), nil)
	if err != nil {
		return generationRecord{}, fmt.Errorf("root: %w", err)
	}
	g := generationRecord{Root: root.Certificate.Raw}
	if number > 1 {
		g.Number = number
	}
	g.RootKey, err = key.Seal(clusterkey.RoleRoot, root.PrivateKey)
	if err != nil {
		return generationRecord{}, err
	}
	return g.withIntermediate(ctx, caTemplate("intermediate", cluster, number, now, true), root, key)
}

// makeIntermediate makes another intermediate under the same root.
func makeIntermediate(ctx context.Context, cluster uint64, old generationRecord, key clusterkey.Key) (generationRecord, error) {
	if old.RootKey == nil {
		return generationRecord{}, fmt.Errorf("%w: the cluster does not have the root's key, since an external CA signed the intermediate: have another one signed (cleatctl ca import --csr)", ErrRotation)
	}
	root, signer, err := old.unsealRoot(key)
	if err != nil {
		return generationRecord{}, err
	}
	now := time.Now()
	if left := root.NotAfter.Sub(now); left < minRootLife {
		return generationRecord{}, fmt.Errorf("%w: the root expires at %s: replace it, too (cleatctl ca rotate --root)", ErrRotation, profile.FormatTime(root.NotAfter))
	}
	template := caTemplate("intermediate", cluster, old.nextNumber(), now, true)
	if template.NotAfter.After(root.NotAfter) {
		template.NotAfter = root.NotAfter
	}
	g := generationRecord{Number: old.nextNumber(), Root: old.Root, RootKey: old.RootKey}
	return g.withIntermediate(ctx, template, &casapi.CreateCertificateAuthorityResponse{Certificate: root, Signer: signer}, key)
}

// withIntermediate returns the record with a new intermediate, which the root has signed.
func (g generationRecord) withIntermediate(ctx context.Context, template *x509.Certificate, root *casapi.CreateCertificateAuthorityResponse, key clusterkey.Key) (generationRecord, error) {
	made, err := createAuthority(ctx, casapi.IntermediateCA, template, root)
	if err != nil {
		return generationRecord{}, fmt.Errorf("intermediate: %w", err)
	}
	g.Intermediate = made.Certificate.Raw
	g.IntermediateKey, err = key.Seal(clusterkey.RoleIntermediate, made.PrivateKey)
	return g, err
}

// createAuthority makes a key and a CA certificate. A root has no parent.
func createAuthority(ctx context.Context, kind casapi.CertificateAuthorityType, template *x509.Certificate, parent *casapi.CreateCertificateAuthorityResponse) (*casapi.CreateCertificateAuthorityResponse, error) {
	creator, err := cas.NewCreator(ctx, casapi.Options{Type: casapi.SoftCAS})
	if err != nil {
		return nil, err
	}
	return creator.CreateCertificateAuthority(&casapi.CreateCertificateAuthorityRequest{Type: kind, Lifetime: caTTL, Template: template, Parent: parent})
}

func (g generationRecord) unsealRoot(key clusterkey.Key) (*x509.Certificate, crypto.Signer, error) {
	root, err := x509.ParseCertificate(g.Root)
	if err != nil {
		return nil, nil, fmt.Errorf("root certificate in the ledger: %w", err)
	}
	signer, err := key.Unseal(clusterkey.RoleRoot, g.RootKey)
	return root, signer, err
}

// crossSignRoots makes the two roots of a rotation sign each other. If the cluster
// does not have the old root's key, clients that trust only the old root must get
// the new one first: the rotation then pauses until an administrator continues it.
func (r *caRecord) crossSignRoots(key clusterkey.Key) (err error) {
	other := &r.Rotation.Other
	if bytes.Equal(r.Root, other.Root) {
		return nil
	}
	other.Cross, err = crossSign(*other, r.generationRecord, key)
	if err != nil {
		return err
	}
	r.Cross, err = crossSign(r.generationRecord, *other, key)
	if err != nil {
		return err
	}
	if other.Cross == nil && r.Rotation.PauseAt == "" {
		r.Rotation.PauseAt = StepTrusted
	}
	return nil
}

// crossSign returns the root of signed, signed by the root of by; nil if the
// cluster does not have that root's key. The certificate has no path length and
// expires with the earlier of the two.
func crossSign(signed, by generationRecord, key clusterkey.Key) ([]byte, error) {
	if by.RootKey == nil {
		return nil, nil
	}
	parent, signer, err := by.unsealRoot(key)
	if err != nil {
		return nil, err
	}
	root, err := x509.ParseCertificate(signed.Root)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: newSerialNumber(), RawSubject: root.RawSubject, SubjectKeyId: root.SubjectKeyId,
		NotBefore: root.NotBefore, NotAfter: root.NotAfter,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true,
	}
	if parent.NotAfter.Before(template.NotAfter) {
		template.NotAfter = parent.NotAfter
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, root.PublicKey, signer)
	if err != nil {
		return nil, fmt.Errorf("cross-sign the root: %w", err)
	}
	return der, nil
}

func newSerialNumber() *big.Int {
	raw := make([]byte, 16)
	_, _ = rand.Read(raw) // never fails: crypto/rand exits the program instead
	raw[0] &= 0x7f
	return new(big.Int).SetBytes(raw)
}

func caTemplate(kind string, cluster uint64, number int, now time.Time, leavesOnly bool) *x509.Certificate {
	name := caName(kind, cluster)
	if number > 1 {
		name += fmt.Sprintf(" no. %d", number)
	}
	from, to := caEpoch, now
	if now.Before(caEpoch) {
		from, to = now, caEpoch
	}
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             from.Add(-certificate.Backdate),
		NotAfter:              to.Add(caTTL),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        leavesOnly, // false: no limit
	}
}

// caName begins the common names of a cluster's roots or intermediates.
func caName(kind string, cluster uint64) string {
	return fmt.Sprintf("cleat %s %s", kind, hexid.Padded(cluster))
}
