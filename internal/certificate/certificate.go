// SPDX-License-Identifier: Apache-2.0

// Package certificate has what every holder of a certificate needs, whether member or
// client: a key with its signing request, PEM files, pools and the delays between failed
// renewals.
package certificate

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

const (
	// MaxClockDifference is the largest accepted difference between the clocks of a
	// member and a joining machine.
	MaxClockDifference = 5 * time.Minute

	// Backdate is how long before its issuance a certificate of the cluster CA is valid, so that
	// machines whose clocks are behind accept it.
	Backdate = MaxClockDifference + time.Minute
)

// NewRequest makes a P-256 key and a signing request for it, in DER. The common name may
// be empty.
func NewRequest(commonName string) (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("make a key: %w", err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: commonName}}, key)
	if err != nil {
		return nil, nil, fmt.Errorf("make a signing request: %w", err)
	}
	return key, csr, nil
}

// Encode returns the certificates as PEM blocks.
func Encode(certs ...*x509.Certificate) (text []byte) {
	for _, c := range certs {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}

// EncodeWithKey returns the key in PKCS #8 and then the certificates, as PEM blocks.
func EncodeWithKey(key crypto.Signer, chain ...*x509.Certificate) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode the key: %w", err)
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), Encode(chain...)...), nil
}

// Pool returns a pool of the certificates.
func Pool(certs ...*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certs {
		pool.AddCert(c)
	}
	return pool
}

// RenewalDelays returns the delays between failed renewals of a certificate with that
// lifetime: from 5 seconds to 10 minutes, and less if the lifetime is short.
func RenewalDelays(life time.Duration) backoff.Delay {
	const least = 10 * time.Millisecond // for certificates that live for a second
	return backoff.Delay{Min: max(min(5*time.Second, life/100), least), Max: min(10*time.Minute, life/10)}
}
