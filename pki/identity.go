// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki/audit"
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
func issuedAt(leaf *x509.Certificate) time.Time { return leaf.NotBefore.Add(certificate.Backdate) }

// renewer loads, saves and renews this member's key and certificate. It is safe for
// concurrent use.
type renewer struct {
	config  Config
	log     *slog.Logger
	metrics metrics
	audit   *audit.Log
	trust   *trust
	saveMu  *sync.Mutex // the Authority's

	// identity is the certificate that handshakes use; never nil after open.
	identity atomic.Pointer[identity]

	// options apply to the next certificate; never nil. A reload replaces them under saveMu.
	options atomic.Pointer[identityOptions]

	// rejectedAt is when other members last rejected the certificate, in Unix ns.
	rejectedAt atomic.Int64

	// Authority.Run receives these signals.
	recordPending  signal // the ledger may lack the certificate in use
	confirmPending signal // the cluster may not know which version of the CA this member uses
	renewalChanged signal // the time of the next renewal may have changed
}

// open loads this member's certificate, or creates one.
func (r *renewer) open(ctx context.Context) error {
	if r.config.Offline {
		r.recordPending.send()
	}
	id, err := r.load()
	if err == nil {
		r.use(id)
		return nil
	}
	reason := err.Error()
	if errors.Is(err, fs.ErrNotExist) {
		reason = "it does not exist"
	}
	if locked := r.trust.ca().locked; locked != nil {
		if id == nil || r.trust.verifyMember(id.certificate.Leaf) != nil { // other members would refuse it
			return fmt.Errorf("this member has no valid certificate and cannot issue one: %s: %w", reason, withKeyAdvice(locked))
		}
		r.log.Warn("certificate not replaced: the CA is locked", "because", reason)
		id.renewAt = time.Now()
		r.use(id)
		return nil
	}
	if expired := r.trust.ca().checkExpiry(); id != nil && expired != nil { // a rotation needs a running member
		r.log.Error("the CA has expired, so TLS connections fail", "err", expired)
		r.use(id)
		return nil
	}
	renew := r.renew
	if r.config.Offline {
		renew = r.renewUnrecorded
	}
	if err := renew(ctx); err != nil {
		return err
	}
	r.logEvent("certificate created", "because", reason)
	r.auditEvent(audit.Issue, "certificate created", "because "+reason)
	return nil
}

// use makes the next handshakes use the identity, with the chain of the
// current CA.
func (r *renewer) use(id *identity) {
	id = id.withChain(r.trust.ca(), r.config.MemberID)
	r.identity.Store(id)
	r.metrics.expires("member", id.certificate.Leaf)
	r.confirmPending.send()
}

func (r *renewer) logEvent(what string, more ...any) {
	id := r.identity.Load()
	leaf := id.certificate.Leaf
	r.log.Info(what, append([]any{"serial", leaf.SerialNumber.String(), "not_after", leaf.NotAfter, "renew_at", id.renewAt}, more...)...)
}

// auditEvent stores an event about this member's own certificate, which the
// caller has logged.
func (r *renewer) auditEvent(kind audit.Kind, message, detail string) {
	e := profile.Event(kind, message, r.identity.Load().certificate.Leaf)
	e.Detail = detail
	r.audit.Store(e)
}

func (r *renewer) certificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	return &r.identity.Load().certificate, nil
}

// subjectWith returns the subject of this member's certificate with these options.
func (r *renewer) subjectWith(t *identityOptions) profile.Subject {
	return profile.MemberSubject(r.config.ClusterID, r.config.MemberID, t.hosts)
}

// subject returns the subject of this member's current certificate.
func (r *renewer) subject() profile.Subject {
	return r.subjectWith(r.options.Load())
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

func (r *renewer) create(ctx context.Context, i *issuer, t *identityOptions) (crypto.Signer, []*x509.Certificate, error) {
	s := r.subjectWith(t)
	key, der, err := certificate.NewRequest(s.Name)
	if err != nil {
		return nil, nil, err
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, nil, err
	}
	chain, err := i.sign(ctx, csr, Peer, s, t.ttl)
	if err != nil {
		return nil, nil, fmt.Errorf("sign this member's certificate: %w", err)
	}
	r.metrics.issued.WithLabelValues(string(Peer)).Inc()
	return key, chain, nil
}

// save writes the key and the chain to one file, so that a crash cannot
// separate them.
func (r *renewer) save(key crypto.Signer, chain []*x509.Certificate) error {
	if err := writeIdentity(r.path(), key, chain...); err != nil {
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

func (r *renewer) path() string { return filepath.Join(r.config.Dir, identityFile) }

// load reads what save wrote. The error says why this member cannot
// use it now.
func (r *renewer) load() (*identity, error) {
	text, err := os.ReadFile(r.path())
	if err != nil {
		return nil, err
	}
	text, err = certificate.Check(text)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, err
	}
	chain, err := certificate.ParsePEM(text)
	if err != nil {
		return nil, err
	}
	key, ok := pair.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, errors.New("its key cannot sign")
	}
	return newIdentity(key, chain), r.check(chain[0])
}

// check says why this member should not use the certificate.
func (r *renewer) check(leaf *x509.Certificate) error {
	if err := r.trust.verify(leaf, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth); err != nil {
		return err
	}
	want := r.subject()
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
