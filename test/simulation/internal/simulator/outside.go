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
	"os"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// outsideUser is the user of the workload whose certificate is of the outside CA, if there is one.
const outsideUser = "bob"

// outsideCA is a company's CA. All clusters of a run trust it, and serve the same certificate
// of it, so its clients cannot tell them apart.
type outsideCA struct {
	root, server credential
	issued       int64
}

// credential is a certificate with its key.
type credential struct {
	tls.Certificate
	file string // with the certificate in PEM
}

// newOutsideCA returns nil for a run without one.
func newOutsideCA(p *plan) *outsideCA {
	if !p.uses(withOutsideCA) {
		return nil
	}
	o := new(outsideCA)
	o.root = o.sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: "outside"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	o.server = o.sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: "etcd"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	key, err := x509.MarshalPKCS8PrivateKey(o.server.PrivateKey)
	must(err)
	must(os.WriteFile(o.server.file+".key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
	return o
}

// configure adds a member's settings.
func (o *outsideCA) configure(settings map[string]string) {
	settings["trusted-ca-file"] = o.root.file
	settings["trusted-ca-users"] = "*,root," + outsideUser // which may get the role root
	settings["cert-file"], settings["key-file"] = o.server.file, o.server.file+".key"
}

// issue returns a new certificate of a user.
func (o *outsideCA) issue(user string) credential {
	return o.sign(&x509.Certificate{Subject: pkix.Name{CommonName: user}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
}

// sign completes a certificate, which is valid for a year. The first one is the root.
func (o *outsideCA) sign(template *x509.Certificate) credential {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(err)
	o.issued++
	template.SerialNumber = big.NewInt(o.issued)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	issuer, signer := o.root.Leaf, o.root.PrivateKey
	if issuer == nil {
		issuer, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), signer)
	must(err)
	leaf, err := x509.ParseCertificate(der)
	must(err)
	file := fmt.Sprintf("%s/outside-%d.crt", host.Root, o.issued)
	must(os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	return credential{tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, file}
}
