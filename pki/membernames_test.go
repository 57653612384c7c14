// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/smallstep/certificates/authority/provisioner"
)

// signOutside signs a certificate with the CA's key, without the ledger.
func signOutside(t *testing.T, a *Authority, template *x509.Certificate) *x509.Certificate {
	t.Helper()
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Minute), time.Now().Add(time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, template, a.ca().intermediate, newKey(t).Public(), a.ca().signer)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return leaf
}

func TestMemberNames_ALaterMemberRevokesACMECertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := open(t, configWithReplica(t))
		mark, err := (&provisioner.Extension{Type: provisioner.TypeACME, Name: ACMEProvisioner}).ToExtension()
		if err != nil {
			t.Fatal(err)
		}
		for i, name := range []string{"db2.example.internal", "web.example.internal"} {
			leaf := signOutside(t, a, &x509.Certificate{SerialNumber: big.NewInt(int64(i + 1)), DNSNames: []string{name}, ExtraExtensions: []pkix.Extension{mark}})
			if err := a.ca().database.StoreCertificate(leaf); err != nil {
				t.Fatal(err)
			}
		}
		issue(t, a, Server, x509.CertificateRequest{DNSNames: []string{"db2.example.internal"}}) // by an administrator
		ctx, cancel := context.WithCancel(t.Context())
		var guard sync.WaitGroup
		guard.Go(func() { _ = a.GuardMemberNames(ctx) }) // never fails
		defer guard.Wait()
		defer cancel()
		synctest.Wait()

		signFor(t, a, Peer, memberSubject(a.config.ClusterID, 99, []string{"DB2.example.internal"}), 0, time.Hour)
		pass(2 * memberNamesInterval)
		revoked, err := a.ListIssued(ctx, func(i IssuedCertificate) bool { return i.Revoked != nil })
		if err != nil || len(revoked) != 1 || revoked[0].SerialNumber.Int64() != 1 {
			t.Errorf("revoked %v, %v; want only certificate 1", revoked, err)
		}
	})
}
