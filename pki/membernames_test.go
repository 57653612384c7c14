// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"math/big"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/smallstep/certificates/authority/provisioner"

	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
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

func TestMemberNames_ALaterMemberCausesAWarningAndNoRevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		c := configWithReplica(t)
		c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		a := open(t, c)
		mark, err := (&provisioner.Extension{Type: provisioner.TypeACME, Name: ACMEProvisioner}).ToExtension()
		if err != nil {
			t.Fatal(err)
		}
		for i, name := range []string{"db2.example.internal", "web.example.internal"} {
			leaf := signOutside(t, a, &x509.Certificate{SerialNumber: big.NewInt(int64(i + 1)), DNSNames: []string{"www.example.internal", name}, ExtraExtensions: []pkix.Extension{mark}})
			if err := a.ca().database(t.Context()).StoreCertificate(leaf); err != nil {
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

		signFor(t, a, Peer, profile.MemberSubject(a.config.ClusterID, 99, []string{"DB2.example.internal"}), 0, time.Hour)
		synctest.Wait()
		revoked, err := a.ListIssued(ctx, func(i IssuedCertificate) bool { return i.Revoked != nil })
		if err != nil || len(revoked) != 0 {
			t.Errorf("revoked %v, %v", revoked, err)
		}
		if text := log.String(); strings.Count(text, "ACME") != 1 || !strings.Contains(text, "name=db2.example.internal serial=1 ") {
			t.Errorf("the log has %q, want a warning about certificate 1", text)
		}
	})
}

func TestMemberNames_AreOnlyThoseOfThisCluster(t *testing.T) {
	c := testConfig(t)
	members := []uint64{c.MemberID, 99}
	c.Members = func() []uint64 { return members }
	a := open(t, c)
	signFor(t, a, Peer, profile.MemberSubject(c.ClusterID+1, 98, []string{"old"}), 0, time.Hour) // from before a restore
	signFor(t, a, Peer, profile.MemberSubject(c.ClusterID, 99, []string{"new"}), 0, time.Hour)
	for _, unindexed := range [][]uint64{nil, {100}} {
		members = append(members, unindexed...)
		if names, err := a.MemberNames(t.Context()); err != nil || names["old"] || !names["new"] {
			t.Errorf("members %v: %v, %v", members, names, err)
		}
	}
}

func TestMemberNames_ReadOtherCertificatesOnlyUntilAllMembersAreIndexed(t *testing.T) {
	c := testConfig(t)
	c.Members = func() []uint64 { return []uint64{c.MemberID, 99} }
	older := open(t, c)
	commit := func(op Op) {
		if _, err := c.Ledger.Commit(t.Context(), []Op{op}); err != nil {
			t.Fatal(err)
		}
	}
	commit(Op{Bucket: stepdb.MemberCertificatesBucket, Key: []byte(older.own.identity.Load().certificate.Leaf.SerialNumber.String())})
	a := anotherMember(t, older, 99)
	if found, err := a.memberCertificates(t.Context()); err != nil || len(found) != 1 {
		t.Errorf("without the index: %v, %v", found, err)
	}
	if err := older.recordIdentity(t.Context()); err != nil { // as after its upgrade
		t.Fatal(err)
	}
	commit(Op{Bucket: stepdb.CertificatesBucket, Key: []byte("5"), Value: []byte("fails if it is parsed")})
	if found, err := a.memberCertificates(t.Context()); err != nil || len(found) != 1 {
		t.Errorf("with the index: %v, %v", found, err)
	}
}
