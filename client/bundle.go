// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/internal/certificate"
)

// The files of a bundle. The key and its certificate are one file, so that they
// change in one step; other tools take it for --cert and for --key.
const (
	identityFile = "client.pem"
	rootsFile    = "ca.crt"
	infoFile     = "bundle.json"
	infoFormat   = 1
)

// ErrBundle means that a directory is not a bundle, or is corrupt.
var ErrBundle = errors.New("client: not a client's bundle")

type bundleInfo struct {
	Format    int       `json:"format"`
	Endpoints []string  `json:"endpoints"`         // URLs of the client listeners
	Fixed     bool      `json:"fixed,omitempty"`   // the user named the endpoints: renewals leave them
	Members   []string  `json:"members,omitempty"` // URLs that the cluster has reported; none in older bundles
	Cluster   string    `json:"cluster,omitempty"` // ID of the cluster that has issued the certificate; none in older bundles
	Door      string    `json:"door"`              // host and port of the CA listener at the login
	Serial    string    `json:"serial"`            // of the certificate that came at Issued
	Issued    time.Time `json:"issued"`
}

func (a bundleInfo) encode() ([]byte, error) {
	text, err := json.MarshalIndent(a, "", "\t")
	if err != nil {
		return nil, fmt.Errorf("write as JSON: %w", err)
	}
	return append(text, '\n'), nil
}

// Bundle is a directory with what a client needs to connect over the network: a
// private key with its certificate, the root certificates and the endpoints. Renewal
// replaces the files, and what was made from a Bundle reads them again for each
// handshake. It is safe for concurrent use.
type Bundle struct {
	dir   string
	files *credentialFiles

	writing sync.Mutex // held while files are replaced
}

// Load opens a bundle: a context by its name, a directory by its path, which
// contains a separator, or the current context for "". The error is ErrNoContext,
// ErrContextName, ErrBundle, or that of a file.
func Load(nameOrDir string) (*Bundle, error) {
	dir, err := bundleDir(nameOrDir)
	if err != nil {
		return nil, err
	}
	b := &Bundle{dir: dir}
	b.files, err = open(b.Files())
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrBundle, dir, err)
	}
	if _, err := b.info(); err != nil {
		return nil, err
	}
	return b, nil
}

func bundleDir(nameOrDir string) (string, error) {
	if strings.ContainsRune(nameOrDir, filepath.Separator) || strings.Contains(nameOrDir, "/") {
		return nameOrDir, nil
	}
	if nameOrDir == "" {
		current, err := CurrentContext()
		if err != nil {
			return "", err
		}
		if current == "" {
			return "", fmt.Errorf("%w: none is the current one", ErrNoContext)
		}
		nameOrDir = current
	}
	return existingDir(nameOrDir)
}

// Dir returns the directory.
func (b *Bundle) Dir() string { return b.dir }

// Files returns the names of the files, for other tools.
func (b *Bundle) Files() Config {
	return Config{
		CACert: filepath.Join(b.dir, rootsFile),
		Cert:   filepath.Join(b.dir, identityFile), Key: filepath.Join(b.dir, identityFile),
	}
}

func (b *Bundle) info() (bundleInfo, error) {
	var a bundleInfo
	text, err := os.ReadFile(filepath.Join(b.dir, infoFile))
	if err == nil {
		err = json.Unmarshal(text, &a)
	}
	if err != nil {
		return a, fmt.Errorf("%w: %s: %w", ErrBundle, b.dir, err)
	}
	if a.Format != infoFormat {
		return a, fmt.Errorf("%w: %s has format %d, this version reads %d", ErrBundle, b.dir, a.Format, infoFormat)
	}
	return a, nil
}

// Endpoints returns the current URLs of the members, nil if the bundle is no longer
// readable.
func (b *Bundle) Endpoints() []string {
	a, _ := b.info()
	return a.Endpoints
}

// SetEndpoints stores the members' client URLs as the cluster reports them now. A renewal
// and a refresh do that too. It changes nothing if the user has named the endpoints at the login.
func (b *Bundle) SetEndpoints(reported []string) error {
	b.writing.Lock()
	defer b.writing.Unlock()
	about, err := b.info()
	if err != nil {
		return err
	}
	return b.storeEndpoints(about, reported)
}

// setEndpointsOf is SetEndpoints if that cluster has issued the bundle's current certificate.
func (b *Bundle) setEndpointsOf(cluster string, reported []string) error {
	b.writing.Lock()
	defer b.writing.Unlock()
	about, err := b.info()
	if err != nil || about.Cluster != cluster {
		return err
	}
	return b.storeEndpoints(about, reported)
}

// storeEndpoints needs the lock writing.
func (b *Bundle) storeEndpoints(about bundleInfo, reported []string) error {
	if about.Fixed || len(reported) == 0 {
		return nil
	}
	endpoints := reachableEndpoints(reported, about.Door)
	if slices.Equal(endpoints, about.Endpoints) {
		return nil
	}
	about.Endpoints, about.Members = endpoints, reported
	text, err := about.encode()
	if err != nil {
		return err
	}
	return b.replace(infoFile, text)
}

// Certificate returns the current client certificate.
func (b *Bundle) Certificate() *x509.Certificate {
	pair, _ := b.files.refresh()
	return pair.Leaf
}

// Of reports whether a token belongs to the bundle's cluster. The error is ErrToken.
func (b *Bundle) Of(token string) (bool, error) {
	digest, err := parseToken(strings.TrimSpace(token))
	if err != nil {
		return false, err
	}
	text, err := os.ReadFile(b.Files().CACert)
	if err != nil {
		return false, err
	}
	roots, err := certificate.ParsePEM(text)
	return err == nil && slices.ContainsFunc(roots, func(c *x509.Certificate) bool { return sha256.Sum256(c.Raw) == digest }), err
}

// TLS returns settings for any number of connections, such as clientv3.Config.TLS or
// HTTP. Each handshake uses the current files. The server must be a member of the cluster;
// if it was dialed by name, its certificate must also contain the name. crypto/tls does not
// report addresses, which only [Bundle.Credentials] checks. NextProtos asks a member that
// serves an outside certificate for its own, so append to it instead of replacing it.
// For HTTP/1.1 to members that predate the setting cert-file, append "http/1.1".
func (b *Bundle) TLS() *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		NextProtos:           []string{certificate.MemberProtocol},
		GetClientCertificate: b.files.clientCertificate,
		InsecureSkipVerify:   true, // VerifyConnection verifies with the current roots
		VerifyConnection: func(c tls.ConnectionState) error {
			_, roots := b.files.refresh()
			if err := verifyMember(c.PeerCertificates, roots); err != nil {
				return err
			}
			if c.ServerName != "" {
				return c.PeerCertificates[0].VerifyHostname(c.ServerName)
			}
			return nil
		},
	}
}

// Credentials returns gRPC credentials that read the files again for each handshake.
// They check the name or address that was dialed, and call [Bundle.CheckServer] as for a
// chosen endpoint.
func (b *Bundle) Credentials() credentials.TransportCredentials {
	return certificate.CheckServer(&reloadingCredentials{files: b.files, member: true}, func(leaf *x509.Certificate) error { return b.CheckServer(leaf, true) })
}

// RenewAt returns when the certificate should be renewed: at a random point between
// 50 and 80 percent of its lifetime, which is the same at each call.
func (b *Bundle) RenewAt() time.Time {
	leaf := b.Certificate()
	issued, life := b.lifetime(leaf)
	chance := sha256.Sum256(leaf.Raw)
	share := float64(binary.BigEndian.Uint64(chance[:])>>11) / (1 << 53)
	return issued.Add(time.Duration((0.5 + 0.3*share) * float64(life)))
}

// lifetime counts from when the certificate was received, because the CA backdates
// NotBefore. It ignores a time of receipt after the expiry, which comes from a wrong clock.
func (b *Bundle) lifetime(leaf *x509.Certificate) (issued time.Time, life time.Duration) {
	issued = leaf.NotBefore
	if a, err := b.info(); err == nil && a.Serial == leaf.SerialNumber.String() && a.Issued.After(issued) && a.Issued.Before(leaf.NotAfter) {
		issued = a.Issued
	}
	return issued, leaf.NotAfter.Sub(issued)
}

// write replaces the files. The certificate comes last, because the others are
// harmless without it.
func (b *Bundle) write(a bundleInfo, roots, identity []byte) error {
	about, err := a.encode()
	if err != nil {
		return err
	}
	b.writing.Lock()
	defer b.writing.Unlock()
	if err := b.replace(rootsFile, roots); err != nil {
		return err
	}
	if err := b.replace(infoFile, about); err != nil {
		return err
	}
	return b.replace(identityFile, identity)
}

func (b *Bundle) replace(name string, content []byte) error {
	if err := writeFile(filepath.Join(b.dir, name), content); err != nil {
		return fmt.Errorf("write the bundle: %w", err)
	}
	return nil
}
