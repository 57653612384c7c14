// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/smallstep/certificates/authority"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// crlInterval is how often an unchanged list is replaced.
const crlInterval = 24 * time.Hour

// leadCRL makes a publish and serve revocation lists until the test ends.
func leadCRL(t *testing.T, a *Authority) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.PublishCRLs(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	follow(t, a)
}

// crlsOf returns the lists that a serves, that of the current issuer first.
func crlsOf(a *Authority) [][]byte {
	var out [][]byte
	for _, i := range (currentCA{a}).Issuers() {
		if der, err := a.CRL(revocation.KeyID(i.Certificate)); err == nil {
			out = append(out, der)
		}
	}
	return out
}

// crlOf returns the list that a serves, verified as another program would.
func crlOf(t *testing.T, a *Authority) *x509.RevocationList {
	t.Helper()
	der, err := a.CRL("")
	if err != nil {
		t.Fatal(err)
	}
	list, err := x509.ParseRevocationList(der)
	if err != nil {
		t.Fatal(err)
	}
	if err := list.CheckSignatureFrom(a.ca().intermediate); err != nil {
		t.Error(err)
	}
	if now := time.Now(); now.Before(list.ThisUpdate) || !now.Before(list.NextUpdate) {
		t.Errorf("it is %v, the list is good from %v to %v", now, list.ThisUpdate, list.NextUpdate)
	}
	return list
}

// publishedEntries publishes the current issuer's list and returns its entries.
func publishedEntries(t *testing.T, a *Authority) []x509.RevocationListEntry {
	t.Helper()
	if _, err := a.crls.Update(t.Context()); err != nil {
		t.Fatal(err)
	}
	readReplica(t, a)
	return crlOf(t, a).RevokedCertificateEntries
}

func wantList(t *testing.T, a *Authority, number int64, serials ...*big.Int) {
	t.Helper()
	list := crlOf(t, a)
	if list.Number.Int64() != number {
		t.Errorf("number %v, want %d", list.Number, number)
	}
	found := map[string]bool{}
	for _, e := range list.RevokedCertificateEntries {
		found[e.SerialNumber.String()] = true
	}
	for _, serial := range serials {
		if !found[serial.String()] {
			t.Errorf("list %d lacks %v", number, serial)
		}
	}
	if len(found) != len(serials) {
		t.Errorf("list %d has %d entries, want %d", number, len(found), len(serials))
	}
}

func TestCRL_HasEveryRevocationAndTheNextNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := configWithReplica(t)
		removed := uint64(0)
		c.Removed = func(member uint64) bool { return member == removed }
		a := open(t, c)
		if _, err := a.CRL(""); !errors.Is(err, ErrNoCRL) {
			t.Errorf("before the first list: %v", err)
		}
		leadCRL(t, a)
		pass(time.Second)
		wantList(t, a, 1)
		alice, bob := issue(t, a, Client, named("alice")), issue(t, a, Client, named("bob"))
		pass(time.Hour)
		wantList(t, a, 1) // nothing has changed
		if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice", Reason: "key-compromise"}); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		wantList(t, a, 2, alice.Leaf.SerialNumber)
		if code := crlOf(t, a).RevokedCertificateEntries[0].ReasonCode; code != 1 {
			t.Errorf("reason %d, want 1, a key's compromise", code)
		}
		pass(crlInterval)
		wantList(t, a, 3, alice.Leaf.SerialNumber) // a day old
		if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "bob"}); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		wantList(t, a, 4, alice.Leaf.SerialNumber, bob.Leaf.SerialNumber)

		blue := anotherMember(t, a, 2)
		removed = 2
		if err := a.RevokeMember(t.Context(), 2); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		wantList(t, a, 5, alice.Leaf.SerialNumber, bob.Leaf.SerialNumber, leafOf(blue).SerialNumber)
		if der, err := a.CRL(strings.ToLower(revocation.KeyID(a.ca().intermediate))); err != nil || len(crlsOf(a)) != 1 || string(crlsOf(a)[0]) != string(der) {
			t.Errorf("by the issuer's id: %v", err)
		}
		if _, err := a.CRL("c0ffee"); !errors.Is(err, ErrNoCRL) {
			t.Errorf("of an unknown issuer: %v", err)
		}
	})
}

// Verifiers read removeFromCRL (8) as "not revoked". Earlier versions stored it.
func TestCRL_HasStoredReasonsWithoutMeaningAsUnspecified(t *testing.T) {
	a := open(t, configWithReplica(t))
	for _, code := range []int{7, 8} {
		serial := issue(t, a, Client, named("alice")).Leaf.SerialNumber.String()
		stored := fmt.Appendf(nil, `{"Serial":%q,"ReasonCode":%d,"Reason":"remove from crl","RevokedAt":%q}`, serial, code, time.Now().Format(time.RFC3339))
		if _, err := a.config.Ledger.Commit(t.Context(), []Op{stepdb.Set(stepdb.RevokedBucket, []byte(serial), stored)}); err != nil {
			t.Fatal(err)
		}
	}
	list := publishedEntries(t, a)
	if len(list) != 2 || list[0].ReasonCode != 0 || list[1].ReasonCode != 0 {
		t.Errorf("the list has %+v", list)
	}
	revoked, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice", Reason: "key-compromise"})
	if err != nil || len(revoked.Certificates) != 2 || revoked.Certificates[0].Revoked.Code != 1 {
		t.Errorf("revoked again: %+v, %v", revoked, err)
	}
}

func TestCRL_IsValidOnMachinesWhoseClocksAreBehind(t *testing.T) {
	a := open(t, configWithReplica(t))
	leaf := issue(t, a, Client, named("alice")).Leaf
	if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice"}); err != nil {
		t.Fatal(err)
	}
	due, err := a.crls.Update(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	readReplica(t, a)
	list, behind := crlOf(t, a), time.Now().Add(-certificate.MaxClockDifference)
	if behind.Before(leaf.NotBefore) || behind.Before(list.ThisUpdate) || behind.Before(list.RevokedCertificateEntries[0].RevocationTime) {
		t.Errorf("at %v the certificate is valid from %v, the list from %v, revoked at %v",
			behind, leaf.NotBefore, list.ThisUpdate, list.RevokedCertificateEntries[0].RevocationTime)
	}
	if again, err := a.crls.Update(t.Context()); err != nil || !again.Equal(due) || time.Until(due) < crlInterval-time.Minute {
		t.Errorf("the next list is due at %v, then %v, %v", due, again, err)
	}
}

// The leader of the removal may have been unable to record the revocation.
func TestCRL_HasMembersThatWereRemovedUnderAnEarlierLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := configWithReplica(t)
		c.Removed = func(member uint64) bool { return member == 2 }
		a := open(t, c)
		blue := anotherMember(t, a, 2)
		leadCRL(t, a)
		pass(time.Minute)
		wantList(t, a, 2, leafOf(blue).SerialNumber)
	})
}

// smallstep's own generator uses numbers twice when there are several members, and
// panics when its authority is shut down twice.
func TestCRL_FromTheFutureIsReplaced(t *testing.T) {
	c := testConfig(t)
	synctest.Test(t, func(t *testing.T) {
		a := open(t, c)
		pass(8 * time.Hour)
		if _, err := a.crls.Update(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
	synctest.Test(t, func(t *testing.T) { // the clock is set back
		c.Replica = c.Ledger.(*ledgertest.Memory).Replica()
		publishedEntries(t, open(t, c))
	})
}

func TestCRL_IsNotMadeBySmallstep(t *testing.T) {
	a := open(t, testConfig(t))
	embedded, err := a.NewStepAuthority(func(*x509.Certificate) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	for _, theirs := range []*authority.Authority{signingAuthority(t, a), embedded.Authority} {
		if _, err := theirs.GetCertificateRevocationList(); err == nil {
			t.Error("smallstep published a list")
		}
		if err := errors.Join(theirs.Shutdown(), theirs.Shutdown()); err != nil {
			t.Error(err)
		}
	}
}

// hookLedger runs a function just before the next commit.
type hookLedger struct {
	Ledger
	happens func()
}

func (m *hookLedger) Commit(ctx context.Context, ops []Op) (bool, error) {
	if happens := m.happens; happens != nil {
		m.happens = nil
		happens()
	}
	return m.Ledger.Commit(ctx, ops)
}

// smallstep's generator reads a number, adds one and writes it back: of thirty
// concurrent lists twenty were lost.
func TestCRL_NumbersAreUniqueWithTwoLeaders(t *testing.T) {
	c := configWithReplica(t)
	between := &hookLedger{Ledger: c.Ledger}
	c.Ledger = between
	a := open(t, c)
	for number := range int64(3) {
		issue(t, a, Client, named("alice"))
		if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice"}); err != nil {
			t.Fatal(err)
		}
		between.happens = func() {
			if _, err := a.crls.Update(t.Context()); err != nil {
				t.Error(err)
			}
		}
		if _, err := a.crls.Update(t.Context()); !errors.Is(err, ledger.ErrConflict) {
			t.Errorf("the slower leader published a list, too: %v", err)
		}
		readReplica(t, a)
		if list := crlOf(t, a); list.Number.Int64() != number+1 || len(list.RevokedCertificateEntries) != int(number)+1 {
			t.Errorf("list %v has %d entries, want %d in list %d", list.Number, len(list.RevokedCertificateEntries), number+1, number+1)
		}
	}
}

func TestCRL_IsPublishedWhenALockedLeaderIsUnlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := open(t, configWithReplica(t))
		pass(time.Second)
		if err := a.Lock(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		leadCRL(t, a)
		pass(time.Minute)
		if len(crlsOf(a)) != 0 {
			t.Error("a locked leader published a list")
		}
		if err := a.Unlock(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		pass(2 * maxRetry)
		wantList(t, a, 1)
		if got := auditLog(t, a); len(got) != 3 || got[1] != "keys: CA locked" || got[2] != "keys: CA unlocked" {
			t.Errorf("the audit log has %q", got)
		}
	})
}

func TestCRL_HasOnlyCertificatesOfItsIssuerDuringARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1)
		f.run()
		a := f.members[0]
		pass(time.Second)
		alice, before := issue(t, a, Client, named("alice")), revocation.KeyID(a.ca().intermediate)
		if err := a.Rotate(t.Context(), RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		bob, after := issue(t, a, Client, named("bob")), revocation.KeyID(a.ca().intermediate)
		generations := a.ca().generations // the old one is dropped when no certificate depends on it
		if before == after || len(generations) != 2 {
			t.Fatalf("the new generation does not issue yet, or the old one is gone: %d", len(generations))
		}
		for _, name := range []string{"alice", "bob"} {
			if _, err := a.Revoke(t.Context(), RevokeRequest{Which: name}); err != nil {
				t.Fatal(err)
			}
		}
		pass(time.Second)
		for issuer, want := range map[string]*big.Int{before: alice.Leaf.SerialNumber, after: bob.Leaf.SerialNumber} {
			der, err := a.CRL(issuer)
			if err != nil {
				t.Fatal(err)
			}
			list, err := x509.ParseRevocationList(der)
			if err != nil {
				t.Fatal(err)
			}
			if e := list.RevokedCertificateEntries; len(e) != 1 || e[0].SerialNumber.Cmp(want) != 0 {
				t.Errorf("issuer %s lists %d entries, want one, %v", issuer, len(e), want)
			}
			signed := false
			for _, g := range generations {
				signed = signed || list.CheckSignatureFrom(g.intermediate) == nil
			}
			if !signed {
				t.Errorf("the list of issuer %s is signed by no issuer", issuer)
			}
		}
	})
}
