// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.step.sm/crypto/x509util"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

const (
	importRequestKey    = "request" // in ledger.CABucket: the key for which an external CA is asked to sign a certificate
	importRequestFormat = 1
	importRequestTTL    = 90 * 24 * time.Hour

	// minImportLife is the time that an imported intermediate must have left.
	minImportLife  = 30 * 24 * time.Hour
	maxImportChain = 8

	// chainHeadroom is what a real chain may have beyond a test certificate's: smallstep's
	// extensions, a client's RSA key of 8192 bits, and the issuer and signature of a
	// cross-signed root.
	chainHeadroom = 2 << 10
)

// importRequest is the record under importRequestKey, in JSON.
type importRequest struct {
	Format int    `json:"format"`
	Key    []byte `json:"key"` // sealed with the role of an intermediate
}

// Request returns a certificate request, in DER, with which an external CA can issue
// an intermediate. The key stays in the ledger, sealed. Further requests are for the
// same key until the certificate is imported.
func (a *Authority) Request(ctx context.Context) ([]byte, error) {
	key, err := a.keys.Key()
	if err != nil {
		return nil, err
	}
	signer, _, err := a.importSigner(ctx, key)
	if errors.Is(err, errNoImportRequest) {
		signer, err = a.newImportRequest(ctx, key)
	}
	if err != nil {
		return nil, err
	}
	return x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: caTemplate("intermediate", a.config.ClusterID, a.ca().record.nextNumber(), time.Now(), true).Subject,
	}, signer)
}

var errNoImportRequest = fmt.Errorf("%w: no certificate request is pending: give the private key as well, or begin with cleatctl ca import --csr", ErrImport)

func (a *Authority) newImportRequest(ctx context.Context, key clusterkey.Key) (crypto.Signer, error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	sealed, err := key.Seal(clusterkey.RoleIntermediate, private)
	if err != nil {
		return nil, err
	}
	raw := ledger.Encode(importRequest{Format: importRequestFormat, Key: sealed})
	done, err := a.config.Ledger.Commit(ctx, []Op{{Bucket: ledger.CABucket, Key: []byte(importRequestKey), Value: raw, Expires: time.Now().Add(importRequestTTL), If: Absent}})
	if err != nil {
		return nil, fmt.Errorf("record the key of the certificate request: %w", err)
	}
	if done {
		a.Audit(ctx, audit.Event{Kind: audit.Keys, Message: "key created for an external intermediate"})
		return private, nil
	}
	signer, _, err := a.importSigner(ctx, key) // another member made one at the same time
	return signer, err
}

// importSigner returns the key that waits for its certificate, and its record in the
// ledger. The error is errNoImportRequest if there is none.
func (a *Authority) importSigner(ctx context.Context, key clusterkey.Key) (crypto.Signer, []byte, error) {
	raw, err := a.config.Ledger.Get(ctx, ledger.CABucket, []byte(importRequestKey))
	if err != nil {
		return nil, nil, fmt.Errorf("read the pending certificate request: %w", err)
	}
	if raw == nil {
		return nil, nil, errNoImportRequest
	}
	var r importRequest
	if err := ledger.Decode("the pending certificate request", raw, &r, &r.Format, importRequestFormat); err != nil {
		return nil, nil, err
	}
	signer, err := key.Unseal(clusterkey.RoleIntermediate, r.Key)
	return signer, raw, err
}

// Import begins a rotation to an intermediate that an external CA signed. Certs
// contains, in PEM, the intermediate and its chain including the root. Private is
// the intermediate's key in PEM; empty if the key is that of Request.
//
// The error is ErrImport, with the reason, if the certificate cannot be used, and
// ErrRotationInProgress during another rotation.
func (a *Authority) Import(ctx context.Context, certs, private []byte, until RotationStep) error {
	key, err := a.keys.Key()
	if err != nil {
		return err
	}
	if err := a.refreshCA(ctx); err != nil {
		return err
	}
	var (
		signer crypto.Signer
		used   []Op
	)
	if len(private) > 0 {
		signer, err = parseSigner(private)
	} else {
		var raw []byte
		signer, raw, err = a.importSigner(ctx, key)
		used = []Op{{Bucket: ledger.CABucket, Key: []byte(importRequestKey), If: Equals, Old: raw}}
	}
	if errors.Is(err, errNoImportRequest) { // an earlier attempt, whose response was lost, may have used it
		err = cmp.Or(a.ca().record.Rotation.inProgress(), err)
	}
	if err != nil {
		return err
	}
	g, err := a.checkImport(ctx, certs, signer, a.ca())
	if err != nil {
		return err
	}
	return a.beginRotation(ctx, RotateImport, until, func(old caRecord, key clusterkey.Key) (generationRecord, error) {
		record := generationRecord{Number: old.nextNumber(), Root: g.root.Raw, Intermediate: g.intermediate.Raw, Between: appendDER(nil, g.chain[1:])}
		var err error
		if bytes.Equal(record.Root, old.Root) {
			record.RootKey = old.RootKey
		}
		record.IntermediateKey, err = key.Seal(clusterkey.RoleIntermediate, signer)
		return record, err
	}, used...)
}

// checkImport returns the intermediate with its chain. It signs a test certificate for each
// member, with its real names, and verifies it as clients would. This finds path lengths,
// key usages and name constraints that forbid it, and chains that are too large for the
// listeners. The rotation could not complete otherwise.
func (a *Authority) checkImport(ctx context.Context, text []byte, signer crypto.Signer, now *issuer) (generation, error) {
	certs, err := certificate.ParsePEM(text)
	if err != nil {
		return generation{}, fmt.Errorf("%w: the certificates: %w", ErrImport, err)
	}
	if err := checkIntermediate(certs[0], signer, now); err != nil {
		return generation{}, fmt.Errorf("%w: %w", ErrImport, err)
	}
	g, err := chainToRoot(certs[0], append(certs[1:], now.roots...))
	if err != nil {
		return g, fmt.Errorf("%w: %w", ErrImport, err)
	}
	subjects, err := a.memberSubjects(ctx)
	if err != nil {
		return g, err
	}
	for _, s := range subjects {
		if err := trySubject(g, signer, s); err != nil {
			return g, fmt.Errorf("%w: the certificate that it signs for %s would not be valid: %w", ErrImport, s.Name, err)
		}
	}
	return g, nil
}

func checkIntermediate(c *x509.Certificate, signer crypto.Signer, now *issuer) error {
	name := c.Subject.String()
	switch {
	case !c.BasicConstraintsValid || !c.IsCA:
		return fmt.Errorf("%q is not a CA's certificate (basic constraints CA:TRUE); the intermediate must come first in the file", name)
	case c.KeyUsage != 0 && c.KeyUsage&x509.KeyUsageCertSign == 0:
		return fmt.Errorf("%q may not sign certificates (key usage keyCertSign)", name)
	case c.KeyUsage&x509.KeyUsageCRLSign == 0:
		return fmt.Errorf("%q may not sign revocation lists (key usage cRLSign), and each issuer publishes its own", name)
	case bytes.Equal(c.RawSubject, c.RawIssuer) && c.CheckSignatureFrom(c) == nil:
		return fmt.Errorf("%q is a root; import an intermediate, so that the root's key can stay outside the cluster", name)
	case len(c.SubjectKeyId) == 0:
		return fmt.Errorf("%q has no subject key identifier, by which certificates name their issuer", name)
	case !keyMatches(c, signer):
		return fmt.Errorf("the private key does not belong to %q", name)
	case time.Now().Before(c.NotBefore):
		return fmt.Errorf("%q is valid only from %s", name, profile.FormatTime(c.NotBefore))
	case time.Until(c.NotAfter) < minImportLife:
		return fmt.Errorf("%q expires at %s: it must be valid for at least %d days", name, profile.FormatTime(c.NotAfter), int(minImportLife.Hours()/24))
	}
	for _, g := range now.generations {
		if keyMatches(g.intermediate, signer) || keyMatches(g.root, signer) {
			return fmt.Errorf("%q has the same key as %q, which the cluster already uses: a rotation needs a new key", name, g.intermediate.Subject)
		}
	}
	return profile.CheckKey(c.PublicKey)
}

// chainToRoot finds the chain from an intermediate to a root among the certificates.
func chainToRoot(intermediate *x509.Certificate, candidates []*x509.Certificate) (generation, error) {
	g := generation{intermediate: intermediate, chain: []*x509.Certificate{intermediate}}
	for last := intermediate; len(g.chain) <= maxImportChain; {
		at := slices.IndexFunc(candidates, func(c *x509.Certificate) bool {
			return bytes.Equal(c.RawSubject, last.RawIssuer) && last.CheckSignatureFrom(c) == nil
		})
		if at < 0 {
			return g, fmt.Errorf("%q was signed by %q, whose certificate is not in the file: add the whole chain including the root", last.Subject, last.Issuer)
		}
		next := candidates[at]
		if next.PublicKeyAlgorithm == x509.MLDSA {
			return g, fmt.Errorf("%q has an ML-DSA key, which most clients cannot verify", next.Subject)
		}
		if next.CheckSignatureFrom(next) == nil {
			g.root = next
			return g, nil
		}
		g.chain, last = append(g.chain, next), next
	}
	return g, fmt.Errorf("there are more than %d certificates between it and a root", maxImportChain)
}

// memberSubjects returns the names of every member, as in its newest certificate.
// NotBefore has a precision of one second, so a member may have several newest
// certificates. The result has the names of each.
func (a *Authority) memberSubjects(ctx context.Context) ([]profile.Subject, error) {
	certs, err := a.memberCertificates(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(certs, func(x, y IssuedCertificate) int {
		return cmp.Or(cmp.Compare(x.Member, y.Member), y.NotBefore.Compare(x.NotBefore))
	})
	subjects := []profile.Subject{a.own.subject()}
	var newest IssuedCertificate // of the same member
	for _, c := range certs {
		if c.Member != newest.Member {
			newest = c
		}
		if !c.NotBefore.Equal(newest.NotBefore) {
			continue
		}
		subjects = append(subjects, profile.MemberSubject(a.config.ClusterID, c.Member, profile.Hosts(c.DNSNames, c.IPAddresses)))
	}
	return subjects, nil
}

// checkNameConstraints fails with ErrName if an imported CA forbids one of a member's names.
// Smallstep's authority does not check the certificates between intermediate and root.
func (i *issuer) checkNameConstraints(s profile.Subject) error {
	invalid, is := errors.AsType[x509.CertificateInvalidError](trySubject(i.generation, i.signer, s))
	if !is || invalid.Reason != x509.CANotAuthorizedForThisName {
		return nil
	}
	return fmt.Errorf("%w: the name constraints of the imported CA forbid it: %s; remove it from the member's settings, or import a CA that allows it", ErrName, invalid.Detail)
}

func trySubject(g generation, signer crypto.Signer, s profile.Subject) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		SerialNumber: newSerialNumber(), Subject: pkix.Name{CommonName: s.Name},
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Minute),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	template.DNSNames, template.IPAddresses, _, template.URIs = x509util.SplitSANs(s.SANs)
	der, err := x509.CreateCertificate(rand.Reader, template, g.intermediate, key.Public(), signer)
	if err != nil {
		return err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return err
	}
	for _, usage := range template.ExtKeyUsage { // Verify accepts any one of several usages
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: certificate.Pool(g.root), Intermediates: certificate.Pool(g.chain...), KeyUsages: []x509.ExtKeyUsage{usage}}); err != nil {
			return err
		}
	}
	return checkImportedChainSize(g, leaf)
}

// checkImportedChainSize refuses a generation whose chains listeners would refuse. The
// root is not sent, but its cross-signed copy is, in this rotation or the next.
func checkImportedChainSize(g generation, leaf *x509.Certificate) error {
	cross := len(g.root.RawSubject) + len(g.root.RawSubjectPublicKeyInfo) + len(g.root.SubjectKeyId)
	if size := len(leaf.Raw) + chainSize(g.chain) + cross + chainHeadroom; size > maxChainBytes {
		return fmt.Errorf("its chain may have %d bytes, of which the intermediates have %d, and members refuse chains above %d: use fewer or smaller intermediates",
			size, chainSize(g.chain), maxChainBytes)
	}
	return nil
}

// parseSigner reads a private key in PEM: PKCS #8, or the older formats of openssl
// for EC and RSA keys. It ignores other blocks.
func parseSigner(text []byte) (crypto.Signer, error) {
	blocks, err := certificate.PEMBlocks(text)
	if err != nil {
		return nil, fmt.Errorf("%w: the file contains no private key in PEM: %w", ErrImport, err)
	}
	for _, block := range blocks {
		var key any
		switch {
		case block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "":
			return nil, fmt.Errorf("%w: the private key is encrypted: decrypt it first (openssl pkey -in FILE)", ErrImport)
		case block.Type == "PRIVATE KEY":
			key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
		case block.Type == "EC PRIVATE KEY":
			key, err = x509.ParseECPrivateKey(block.Bytes)
		case block.Type == "RSA PRIVATE KEY":
			key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
		default:
			continue // such as EC PARAMETERS
		}
		if err != nil {
			return nil, fmt.Errorf("%w: the private key: %w", ErrImport, err)
		}
		if signer, ok := key.(crypto.Signer); ok {
			return signer, nil
		}
		return nil, fmt.Errorf("%w: the private key cannot sign", ErrImport)
	}
	return nil, fmt.Errorf("%w: the file contains no private key in PEM, only %q", ErrImport, blocks[0].Type)
}
