// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/durable"
)

const clientPort = "2379"

// Login requests a certificate with a token from the CA listener of a member at
// address (host and port), and writes the bundle to dir, which is created or
// replaced. The private key is created locally and is not sent. The token identifies
// the cluster's root certificate, so it is only sent to a member of that cluster.
// The endpoints are those that the member reports, unless some are given. Requests
// are retried until ctx is done. The error is ErrToken, ErrCluster, a [*Refused], or
// that of the network or the disk.
func Login(ctx context.Context, address, token, dir string, endpoints ...string) (*Bundle, error) {
	token = strings.TrimSpace(token)
	digest, err := parseToken(token)
	if err != nil {
		return nil, err
	}
	key, csr, err := certificate.NewRequest("")
	if err != nil {
		return nil, err
	}
	root, err := findRoot(ctx, address, digest)
	if err != nil {
		return nil, err
	}
	got, err := retry(ctx, func() (caResponse, error) {
		return callCA(ctx, address, "/cleat/v1/login", memberTLS(certificate.Pool(root)), &caRequest{Token: token, CSR: csr, Time: time.Now()})
	})
	if err != nil {
		return nil, err
	}
	about := bundleInfo{Format: infoFormat, Door: address, Endpoints: endpoints, Members: got.Endpoints, Fixed: len(endpoints) > 0}
	if !about.Fixed {
		about.Endpoints = reachableEndpoints(got.Endpoints, address)
	}
	if err := durable.MkdirAll(dir); err != nil {
		return nil, err
	}
	if err := os.Chmod(dir, 0o700); err != nil { // an existing directory may have another mode
		return nil, err
	}
	if err := (&Bundle{dir: dir}).save(about, got, key, certificate.Pool(root)); err != nil {
		return nil, err
	}
	return Load(dir + string(os.PathSeparator))
}

// findRoot gets the root certificates without authentication and returns the one
// with the token's digest.
func findRoot(ctx context.Context, address string, digest [sha256.Size]byte) (*x509.Certificate, error) {
	got, err := callCA(ctx, address, "/cleat/v1/roots", &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}, nil)
	if err != nil {
		return nil, err
	}
	roots, err := certificate.ParsePEM([]byte(got.Roots))
	if err != nil {
		return nil, fmt.Errorf("%w: the roots of %s: %w", ErrCluster, address, err)
	}
	at := slices.IndexFunc(roots, func(c *x509.Certificate) bool { return sha256.Sum256(c.Raw) == digest })
	if at < 0 {
		return nil, fmt.Errorf("%w: %s has not the root that the token names: it is of another cluster, or the token was made before the root was replaced", ErrCluster, address)
	}
	return roots[at], nil
}

// memberTLS accepts any member whose certificate the roots verify.
func memberTLS(roots *x509.CertPool) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // VerifyConnection verifies the chain
		VerifyConnection:   func(c tls.ConnectionState) error { return verifyMember(c.PeerCertificates, roots) },
	}
}

// save verifies the response before it replaces the bundle.
func (b *Bundle) save(a bundleInfo, got caResponse, key *ecdsa.PrivateKey, trusted *x509.CertPool) error {
	chain, err := certificate.ParsePEM([]byte(got.Chain))
	if err != nil {
		return fmt.Errorf("%w: the certificate in the response: %w", ErrCluster, err)
	}
	roots, err := certificate.ParsePEM([]byte(got.Roots))
	if err != nil {
		return fmt.Errorf("%w: the roots in the response: %w", ErrCluster, err)
	}
	if !key.PublicKey.Equal(chain[0].PublicKey) {
		return fmt.Errorf("%w: the certificate in the response is for another key", ErrCluster)
	}
	_, err = chain[0].Verify(x509.VerifyOptions{
		Roots: trusted, Intermediates: certificate.Pool(chain[1:]...), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		CurrentTime: chain[0].NotAfter, // this clock may be a little behind the one that issued it
	})
	if err != nil {
		return fmt.Errorf("%w: the certificate in the response: %w", ErrCluster, err)
	}
	a.Cluster, a.Serial, a.Issued = got.Cluster, chain[0].SerialNumber.String(), time.Now().UTC()
	text, err := certificate.EncodeWithKey(key, chain...)
	if err != nil {
		return err
	}
	return b.write(a, certificate.Encode(roots...), text)
}

// reachableEndpoints removes loopback addresses unless the member was reached at
// one. If none is left, it assumes the default port of the host that responded.
func reachableEndpoints(endpoints []string, address string) []string {
	host, _, _ := net.SplitHostPort(address)
	var out []string
	for _, endpoint := range endpoints {
		parsed, err := url.Parse(endpoint)
		if err != nil || parsed.Hostname() == "" || isUnspecified(parsed.Hostname()) || isLoopback(parsed.Hostname()) && !isLoopback(host) {
			continue
		}
		if !slices.Contains(out, endpoint) { // members may share a load balancer's address
			out = append(out, endpoint)
		}
	}
	if len(out) == 0 {
		out = []string{"https://" + net.JoinHostPort(host, clientPort)}
	}
	return out
}

func isUnspecified(host string) bool {
	address, err := netip.ParseAddr(host)
	return err == nil && address.IsUnspecified()
}

func isLoopback(host string) bool {
	address, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && address.IsLoopback()
}
