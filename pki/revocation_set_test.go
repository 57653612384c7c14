// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// configWithReplica is testConfig for a member that follows its state.
func configWithReplica(t testing.TB) Config {
	t.Helper()
	c := testConfig(t)
	c.Replica = c.Ledger.(*ledgertest.Memory).LocalReplica()
	return c
}

// follow keeps a's revocations up to date until the test ends.
func follow(t *testing.T, a *Authority) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.FollowRevocations(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// readReplica brings a's revocations up to date once.
func readReplica(t *testing.T, a *Authority) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := a.FollowRevocations(ctx); err != nil {
		t.Fatal(err)
	}
}

// revoke revokes certificates and waits until a refuses them.
func revoke(t *testing.T, a *Authority, which string) []IssuedCertificate {
	t.Helper()
	changed := a.RevocationsChanged()
	done, err := a.Revoke(t.Context(), RevokeRequest{Which: which})
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-changed:
	case <-time.After(time.Minute):
		t.Fatal("the change was not reported")
	}
	return done.Certificates
}

func TestRevocation_RefusesNewConnectionsAndReportsExistingOnes(t *testing.T) {
	c := configWithReplica(t)
	green := open(t, c)
	follow(t, green)
	blue := anotherMember(t, green, 2)
	alice, again, bob := issue(t, green, Client, named("alice")), issue(t, green, Client, named("alice")), issue(t, green, Client, named("bob"))

	if green.Revoked(alice.Leaf) {
		t.Error("the certificates are revoked too early")
	}
	if done := revoke(t, green, "alice"); len(done) != 2 {
		t.Errorf("%d certificates were revoked, want both of alice", len(done))
	}
	revoke(t, green, fmt.Sprintf("%x", leafOf(blue).SerialNumber)) // in the format of openssl

	atClientListener, _ := accept(t, green.ClientListenerTLS(), clientConfig(green, &alice))
	another, _ := accept(t, green.ClientListenerTLS(), clientConfig(green, &again))
	asAMember, _ := accept(t, green.PeerListenerTLS(), blue.PeerDialTLS(1))
	_, dialled := accept(t, blue.PeerListenerTLS(), green.PeerDialTLS(2))
	for where, err := range map[string]error{"alice": atClientListener, "her other": another, "blue at the peer listener": asAMember, "blue dialled": dialled} {
		if RefusalReason(err) != ReasonRevoked {
			t.Errorf("%s: reason %q (%v), want %q", where, RefusalReason(err), err, ReasonRevoked)
		}
	}
	if serverErr, _ := accept(t, green.ClientListenerTLS(), clientConfig(green, &bob)); serverErr != nil {
		t.Errorf("bob: %v", serverErr)
	}
	if !green.Revoked(alice.Leaf) || green.Revoked(bob.Leaf) {
		t.Error("the revocation reports the wrong connections")
	}
	anew := open(t, c) // a start reads the state
	if serverErr, _ := accept(t, anew.ClientListenerTLS(), clientConfig(anew, &alice)); RefusalReason(serverErr) != ReasonRevoked {
		t.Errorf("after a restart: %v", serverErr)
	}
}

func TestRevocation_OfAMemberCertificateCausesARenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := configWithReplica(t)
		a := open(t, c)
		run(t, a)
		follow(t, a)
		before := leafOf(a)
		if _, err := a.Revoke(t.Context(), RevokeRequest{Which: before.SerialNumber.String()}); err != nil {
			t.Fatal(err)
		}
		c.Ledger.(*ledgertest.Memory).Fail(ledgertest.Err) // other members reject its certificate
		pass(time.Second)
		after := leafOf(a)
		if after.Equal(before) || a.Revoked(after) || !a.Revoked(before) {
			t.Error("the member still uses the revoked certificate")
		}
		c.Ledger.(*ledgertest.Memory).Fail(nil)
		pass(2 * maxRetry)
		if known, err := a.FindIssued(t.Context(), after.SerialNumber.String()); err != nil || len(known) != 1 {
			t.Errorf("the new one is not recorded: %v", err)
		}

		a.CertificateRejected() // as another member does that knows of the revocation
		pass(time.Second)
		second := leafOf(a)
		a.CertificateRejected()
		a.CertificateRejected()
		pass(time.Second)
		if second.Equal(after) || !leafOf(a).Equal(second) {
			t.Error("only the first of several rejections must replace the certificate")
		}
		pass(2 * rejectionInterval)
		a.CertificateRejected()
		pass(time.Second)
		if leafOf(a).Equal(second) {
			t.Error("a later rejection must replace the certificate again")
		}
	})
}

func TestRevocation_OfAMemberCertificateCausesARenewalAtTheStart(t *testing.T) {
	c := configWithReplica(t)
	a := open(t, c)
	before := leafOf(a)
	if _, err := a.Revoke(t.Context(), RevokeRequest{Which: before.SerialNumber.String()}); err != nil {
		t.Fatal(err)
	}
	if anew := open(t, c); leafOf(anew).Equal(before) {
		t.Error("the member uses the revoked certificate")
	}
}

func TestRevocation_OfAMemberCertificateCoversItsOthers(t *testing.T) {
	c := configWithReplica(t)
	a := open(t, c)
	first := leafOf(a)
	mustRevoke(t, a, RevokeRequest{DER: first.Raw, Reason: "superseded"})
	anew := open(t, c)
	run(t, anew)
	testprocess.Eventually(t, "the new certificate is recorded", func() error {
		_, err := a.FindIssued(t.Context(), leafOf(anew).SerialNumber.String())
		return err
	})
	if done := mustRevoke(t, a, RevokeRequest{DER: first.Raw}); len(done.Certificates) < 2 {
		t.Errorf("%d of the member's certificates are revoked", len(done.Certificates))
	}
}

// After a crash the state may be older than the saved revocations.
func TestRevocation_IsKnownThoughTheStateIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := configWithReplica(t)
		a := open(t, c)
		alice := issue(t, a, Client, named("alice"))
		if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice"}); err != nil {
			t.Fatal(err)
		}
		readReplica(t, a)
		c.Replica = ledgertest.New().LocalReplica()
		a = open(t, c)
		follow(t, a)
		pass(time.Second)
		if !a.Revoked(alice.Leaf) {
			t.Error("the revocation was lost")
		}
		pass(time.Until(alice.Leaf.NotAfter) + 2*stepdb.Grace)
		readReplica(t, a)
		if a.Revoked(alice.Leaf) {
			t.Error("the revocation is kept after the certificate has expired")
		}
		if err := os.WriteFile(filepath.Join(c.Dir, "revoked.json"), []byte("{"), 0o600); err != nil {
			t.Fatal(err)
		}
		open(t, c) // a corrupt file does not prevent a start
	})
}

// A stranger's CA can issue certificates with any serial number.
func TestRevocation_IgnoresSerialNumbersOfOtherCAs(t *testing.T) {
	a, stranger := open(t, configWithReplica(t)), open(t, testConfig(t))
	issue(t, stranger, Client, named("alice"))
	listed, err := a.ListIssued(t.Context(), nil)
	if err != nil || len(listed) != 1 || listed[0].Profile != Peer || listed[0].Member != 1 {
		t.Errorf("listed %+v, %v, want the member's own", listed, err)
	}
}

// BenchmarkVerifyWithRevocations is BenchmarkVerify with ten thousand revocations.
func BenchmarkVerifyWithRevocations(b *testing.B) {
	c := configWithReplica(b)
	var ops []Op
	for i := range 10_000 {
		serial := new(big.Int).Lsh(big.NewInt(int64(i+1)), 100)
		ops = append(ops, stepdb.Set(stepdb.RevokedBucket, []byte(serial.String()), []byte("{}")))
	}
	if _, err := c.Ledger.Commit(b.Context(), ops); err != nil {
		b.Fatal(err)
	}
	a := open(b, c)
	alice := issue(b, a, Client, named("alice"))
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{alice.Leaf}}
	for b.Loop() {
		if err := a.trust.verifyClient(state); err != nil {
			b.Fatal(err)
		}
	}
}

// A client that renews its certificate keeps the connection that it made with an earlier one.
func TestRevocation_ReportsConnectionsOfExpiredCertificatesOfTheName(t *testing.T) {
	c := configWithReplica(t)
	a := open(t, c)
	follow(t, a)
	expired := func(name string) *x509.Certificate {
		return signFor(t, a, Client, profile.Subject{Name: name}, -time.Hour, -time.Second).Leaf
	}
	alice, bob := expired("alice"), expired("bob")
	issue(t, a, Client, named("alice"))
	revoke(t, a, "alice")
	again := issue(t, a, Client, named("alice"))
	// The revocation of an earlier certificate does not concern it.
	if err := a.RevokeCertificate(t.Context(), signFor(t, a, Client, profile.Subject{Name: "bob"}, -2*time.Hour, time.Hour).Leaf, 0, "", ""); err != nil {
		t.Fatal(err)
	}
	for _, a := range []*Authority{a, open(t, c)} {
		if !a.Revoked(alice) || a.Revoked(bob) || a.Revoked(again.Leaf) {
			t.Errorf("reported: alice's expired one %t, bob's %t, her new one %t", a.Revoked(alice), a.Revoked(bob), a.Revoked(again.Leaf))
		}
	}
}
