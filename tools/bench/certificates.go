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

// makeCredentials writes a CA, and one certificate for servers and clients, into dir.
func makeCredentials(dir string) (credentials, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return credentials{}, err
	}
	c := credentials{
		ca:   filepath.Join(dir, "ca.crt"),
		cert: filepath.Join(dir, "bench.crt"),
		key:  filepath.Join(dir, "bench.key"),
	}
	root := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "bench CA"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "bench"},
		NotBefore: root.NotBefore, NotAfter: root.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, DNSNames: []string{"localhost"},
	}
	rootKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return credentials{}, err
	}
	leafKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return credentials{}, err
	}
	if err := sign(c.ca, root, root, &rootKey.PublicKey, rootKey); err != nil {
		return credentials{}, err
	}
	if err := sign(c.cert, leaf, root, &leafKey.PublicKey, rootKey); err != nil {
		return credentials{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(leafKey)
	if err != nil {
		return credentials{}, err
	}
	return c, writePEM(c.key, "PRIVATE KEY", private)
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
