// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// credentials are PEM files for mutual TLS, used by etcd and the floor. cleat has
// its own CA. All keys are P-256, like cleat's.
type credentials struct{ ca, cert, key string }

// The users' names. The first may administer, and only the flood has the last two.
const benchName, quietName, floodName = "root", "quiet", "flood"

// proxyName has a certificate without a common name, as etcd's grpc-proxy requires.
const proxyName = "proxy"

// credentialsDir is in the root of the servers' data.
const credentialsDir = "credentials"

// of returns the files of a user, which are beside that of the CA.
func (c credentials) of(user string) credentials {
	base := filepath.Join(filepath.Dir(c.ca), user)
	return credentials{c.ca, base + ".crt", base + ".key"}
}

// makeCredentials writes a CA and a certificate for each user into dir. It returns the
// one that servers and most clients use.
func makeCredentials(dir string) (credentials, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return credentials{}, err
	}
	c := credentials{ca: filepath.Join(dir, "ca.crt")}
	root := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "bench CA"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	rootKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return credentials{}, err
	}
	return c.of(benchName), errors.Join(
		sign(c.ca, root, root, &rootKey.PublicKey, rootKey),
		c.issue(benchName, 2, root, rootKey),
		c.issue(quietName, 3, root, rootKey),
		c.issue(floodName, 4, root, rootKey),
		c.issue(proxyName, 5, root, rootKey))
}

func (c credentials) issue(user string, serial int64, root *x509.Certificate, rootKey *ecdsa.PrivateKey) error {
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: user},
		NotBefore: root.NotBefore, NotAfter: root.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, DNSNames: []string{"localhost"},
	}
	if user == proxyName {
		leaf.Subject = pkix.Name{Organization: []string{user}}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	if err := sign(c.of(user).cert, leaf, root, &key.PublicKey, rootKey); err != nil {
		return err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	return writePEM(c.of(user).key, "PRIVATE KEY", private)
}

func sign(path string, subject, issuer *x509.Certificate, public *ecdsa.PublicKey, private *ecdsa.PrivateKey) error {
	raw, err := x509.CreateCertificate(rand.Reader, subject, issuer, public, private)
	if err != nil {
		return fmt.Errorf("sign %s: %w", path, err)
	}
	return writePEM(path, "CERTIFICATE", raw)
}

func writePEM(path, kind string, raw []byte) error {
	return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: raw}), 0o600)
}

// load returns a configuration for servers and clients.
func (c credentials) load() (*tls.Config, error) {
	raw, err := os.ReadFile(c.ca)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(raw) {
		return nil, fmt.Errorf("%s contains no certificate", c.ca)
	}
	pair, err := tls.LoadX509KeyPair(c.cert, c.key)
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{pair},
		RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
	}, nil
}
