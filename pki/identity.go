// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/pemtext"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// identity is this member's key and certificate, and when to renew it. It never
// changes.
type identity struct {
	certificate tls.Certificate
	renewAt     time.Time
	rejected    bool // by other members, since it was revoked
}

func newIdentity(key crypto.Signer, chain []*x509.Certificate) *identity {
	return &identity{
		certificate: tls.Certificate{PrivateKey: key, Leaf: chain[0], Certificate: appendDER(nil, chain)},
		renewAt:     renewalTime(chain[0]),
	}
}

func appendDER(list [][]byte, certs []*x509.Certificate) [][]byte {
	for _, c := range certs {
		list = append(list, c.Raw)
	}
	return list
}

// withChain returns the identity with the chain of the current CA. It is due for
// renewal if another generation issues now and this member may renew.
func (id *identity) withChain(i *issuer, member uint64) *identity {
	out := *id
	for _, g := range i.generations {
		if g.issued(id.certificate.Leaf) {
			out.certificate.Certificate = appendDER([][]byte{id.certificate.Leaf.Raw}, g.chain)
			break
		}
	}
	if i.mustRenew(member, id.certificate.Leaf) {
		out.renewAt = time.Now()
	}
	return &out
}

// renewalTime is a random moment between 50 and 80 % of the certificate's life.
// Members that started together do not renew together, and a fifth of the life is
// left for retries.
func renewalTime(leaf *x509.Certificate) time.Time {
	life := leaf.NotAfter.Sub(issuedAt(leaf))
	return issuedAt(leaf).Add(life/2 + rand.N(max(life*3/10, 1)))
}

// issuedAt returns the time of issue: NotBefore without the backdating.
func issuedAt(leaf *x509.Certificate) time.Time { return leaf.NotBefore.Add(profile.Backdate) }

// subjectWith returns the subject of this member's certificate with these options.
func (a *Authority) subjectWith(t *identityOptions) profile.Subject {
	return profile.MemberSubject(a.config.ClusterID, a.config.MemberID, t.hosts)
}

// ownSubject returns the subject of this member's current certificate.
func (a *Authority) ownSubject() profile.Subject {
	return a.subjectWith(a.identityOptions.Load())
}

// CheckHosts fails with ErrName if a member's certificate could not contain the name
// and hosts.
func CheckHosts(name string, hosts ...string) error {
	_, err := memberHosts(name, hosts)
	return err
}

func memberHosts(name string, more []string) ([]string, error) {
	return profile.CheckHosts(append([]string{name, "localhost", "127.0.0.1", "::1"}, more...))
}

// memberTTL shortens the TTL of a new member certificate to what the CA has left.
func (i *issuer) memberTTL(t *identityOptions) time.Duration {
	return min(t.ttl, time.Until(i.intermediate.NotAfter)-time.Second)
}

func (a *Authority) makeIdentity(ctx context.Context, i *issuer, t *identityOptions) (crypto.Signer, []*x509.Certificate, error) {
	s := a.subjectWith(t)
	key, der, err := certificate.NewRequest(s.Name)
	if err != nil {
		return nil, nil, err
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, nil, err
	}
	chain, err := i.sign(ctx, csr, Peer, s, i.memberTTL(t))
	if err != nil {
		return nil, nil, fmt.Errorf("sign this member's certificate: %w", err)
	}
	a.metrics.issued.WithLabelValues(string(Peer)).Inc()
	return key, chain, nil
}

// saveIdentity writes the key and the chain to one file, so that a crash cannot
// separate them.
func (a *Authority) saveIdentity(key crypto.Signer, chain []*x509.Certificate) error {
	if err := writeIdentity(a.identityPath(), key, chain...); err != nil {
		return fmt.Errorf("save this member's certificate: %w", err)
	}
	return nil
}

func writeIdentity(path string, key crypto.Signer, chain ...*x509.Certificate) error {
	text, err := certificate.EncodeWithKey(key, chain...)
	if err != nil {
		return err
	}
	return durable.WriteFile(path, text)
}

func (a *Authority) identityPath() string { return filepath.Join(a.config.Dir, identityFile) }

// loadIdentity reads what saveIdentity wrote. The error says why this member cannot
// use it now.
func (a *Authority) loadIdentity() (*identity, error) {
	text, err := os.ReadFile(a.identityPath())
	if err != nil {
		return nil, err
	}
	text = pemtext.Normalize(text)
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, err
	}
	chain, err := pemtext.Certificates(text)
	if err != nil {
		return nil, err
	}
	key, ok := pair.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, errors.New("its key cannot sign")
	}
	return newIdentity(key, chain), a.checkIdentity(chain[0])
}

// checkIdentity says why this member should not use the certificate.
func (a *Authority) checkIdentity(leaf *x509.Certificate) error {
	if err := a.trust.verify(leaf, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth); err != nil {
		return err
	}
	want := a.ownSubject()
	got := profile.Hosts(leaf.DNSNames, leaf.IPAddresses)
	for _, uri := range leaf.URIs {
		got = append(got, uri.String())
	}
	slices.Sort(got)
	slices.Sort(want.SANs)
	if leaf.Subject.CommonName != want.Name || !slices.Equal(got, want.SANs) {
		return fmt.Errorf("it is for %q, this member is %q", got, want.SANs)
	}
	return nil
}
