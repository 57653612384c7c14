// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/token"
)

// joiningSuffix names the directory in which the new member's files are collected.
// One rename makes it Dir, so that a crash leaves all of them or none.
const joiningSuffix = ".joining"

// JoinAttempt is a machine that is about to become a member. It has a
// token, but no CA yet. It is not safe for concurrent use.
type JoinAttempt struct {
	// Credential is the same as in the [Config] of the future member.
	Credential string

	dir   string
	token Token
	key   crypto.Signer

	keyIsNew bool // only the last request has had it
}

// Join begins the join of a member whose Dir will be dir. After an interrupted
// attempt it uses the same key again, by which the cluster recognizes the machine.
// The error is ErrAlreadyJoined if dir is not empty.
func Join(dir string, t Token) (*JoinAttempt, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if len(entries) != 0 {
		return nil, fmt.Errorf("%w: %s", ErrAlreadyJoined, dir)
	}
	j := &JoinAttempt{dir: dir, token: t}
	text, _ := os.ReadFile(j.staging(identityFile)) // without a readable key, Request makes a new one
	if key, err := parseSigner(text); err == nil {
		j.key = key
	}
	return j, nil
}

// createKey waits for the first request. A machine that has never reached its cluster then has no
// key, which the copies of its disk would share.
func (j *JoinAttempt) createKey() error {
	if err := durable.MkdirAll(j.staging("")); err != nil {
		return err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	if err := writeIdentity(j.staging(identityFile), key); err != nil {
		return fmt.Errorf("save the new member's key: %w", err)
	}
	j.key = key
	return nil
}

func (j *JoinAttempt) staging(name string) string { return filepath.Join(j.dir+joiningSuffix, name) }

// DialTLS returns the TLS configuration for connecting to a member's peer listener.
// It accepts a member whose chain contains the root that the token names, under any
// host name. A handshake fails with ErrTokenDigest, or with ErrClock if the member's
// certificate is not valid by this machine's clock.
func (j *JoinAttempt) DialTLS() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{JoinProtocol},
		InsecureSkipVerify: true, // VerifyConnection checks every handshake
		VerifyConnection: func(c tls.ConnectionState) error {
			return verifyJoinChain(j.token, c.PeerCertificates, time.Now())
		},
	}
}

// verifyJoinChain checks that the chain is a member's and leads to the root that the token
// names.
func verifyJoinChain(t Token, chain []*x509.Certificate, now time.Time) error {
	at := token.RootIndex(t, chain)
	if at < 1 {
		return fmt.Errorf("%w: the server does not have the root that the token names; it belongs to another cluster, or is not a peer listener of cleat", ErrTokenDigest)
	}
	leaf := chain[0]
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: certificate.Pool(chain[at]), Intermediates: certificate.Pool(chain[1:]...),
		CurrentTime: clamp(now, leaf.NotBefore, leaf.NotAfter),
		KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	if err != nil {
		return fmt.Errorf("%w: %w", ErrTokenDigest, refuseCertificate(leaf, verificationReason(err), err.Error()))
	}
	if _, _, err := parseMember(leaf); err != nil {
		return fmt.Errorf("%w: %w", ErrTokenDigest, err)
	}
	if now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return fmt.Errorf("%w: the member's certificate is valid from %s to %s, here it is %s",
			ErrClock, profile.FormatTime(leaf.NotBefore), profile.FormatTime(leaf.NotAfter), profile.FormatTime(now))
	}
	return nil
}

// Request returns the request to send over that connection. Name and hosts are the
// same as in the [Config] of the future member.
func (j *JoinAttempt) Request(name string, hosts []string) (JoinRequest, error) {
	j.keyIsNew = j.key == nil
	if j.keyIsNew {
		if err := j.createKey(); err != nil {
			return JoinRequest{}, err
		}
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, j.key)
	return JoinRequest{Token: j.token, CSR: csr, Name: name, Hosts: hosts, Time: time.Now()}, err
}

// Refused records that the cluster has refused the last request. It deletes a key that no earlier
// request has had, so that a machine which was turned away keeps none for the copies of its disk.
func (j *JoinAttempt) Refused() error {
	if !j.keyIsNew {
		return nil
	}
	j.key, j.keyIsNew = nil, false
	return os.RemoveAll(j.staging(""))
}

// Accept checks the response and saves it. When it returns nil, Dir has all that Open
// needs, also with Offline; until then Dir does not exist or is empty. The error is
// ErrAdmission if the response is inconsistent.
func (j *JoinAttempt) Accept(m Admission) error {
	chain, err := j.checkAdmission(m)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrAdmission, err)
	}
	if err := j.write(m, chain); err != nil {
		return fmt.Errorf("save the new member's identity: %w", err)
	}
	return nil
}

// checkAdmission makes the checks that the new member will make when it opens.
func (j *JoinAttempt) checkAdmission(m Admission) ([]*x509.Certificate, error) {
	chain, err := certificate.ParsePEM(m.Chain)
	if err != nil {
		return nil, fmt.Errorf("certificate: %w", err)
	}
	if !keyMatches(chain[0], j.key) {
		return nil, errors.New("the certificate is for another key")
	}
	ring, err := clusterkey.Decode(m.ClusterKey, nil)
	if err != nil {
		return nil, err
	}
	record, err := decodeCA(m.CA)
	if err != nil {
		return nil, err
	}
	i, err := record.openWith(ledger.Discard{}, ring)
	if err != nil {
		return nil, err
	}
	if token.RootIndex(j.token, i.roots) < 0 {
		return nil, ErrTokenDigest
	}
	t := trust{cluster: m.ClusterID, ca: func() *issuer { return i }, revoked: new(revocation.Set)}
	if err := t.verifyMember(chain[0]); err != nil {
		return nil, err
	}
	if _, id := profile.Member(chain[0]); id != m.MemberID {
		return nil, fmt.Errorf("the certificate is of member %s, not %s", hexid.Padded(id), hexid.Padded(m.MemberID))
	}
	return chain, nil
}

func (j *JoinAttempt) write(m Admission, chain []*x509.Certificate) error {
	if err := clusterkey.Install(j.staging(""), j.Credential, m.ClusterKey); err != nil {
		return err
	}
	if err := durable.WriteFile(j.staging(caFile), m.CA); err != nil {
		return err
	}
	if err := writeIdentity(j.staging(identityFile), j.key, chain...); err != nil {
		return err
	}
	// Remove fails unless the directory is empty.
	if err := os.Remove(j.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return durable.Rename(j.staging(""), j.dir)
}
