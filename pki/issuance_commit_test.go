// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/revocation"
)

// exchange gets a certificate of alice for a credential.
type exchange func() ([]*x509.Certificate, error)

// credentials are all ways to a certificate of alice that need no administrator. Each function
// hands out a credential that can be exchanged at a.
var credentials = map[string]func(t *testing.T, a *Authority) exchange{
	"login": func(t *testing.T, a *Authority) exchange {
		token := createToken(t, a, TokenRequest{Client: "alice", Uses: 100})
		return func() ([]*x509.Certificate, error) { return a.Login(t.Context(), loginRequest(t, token, "")) }
	},
	"repeated login": func(t *testing.T, a *Authority) exchange {
		r := loginRequest(t, createToken(t, a, TokenRequest{Client: "alice"}), "")
		if _, err := a.Login(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		return func() ([]*x509.Certificate, error) { return a.Login(t.Context(), r) }
	},
	"one-time token": func(t *testing.T, a *Authority) exchange {
		token, err := a.VerifySignToken(forAlice(t, a))
		if err != nil {
			t.Fatal(err)
		}
		return func() ([]*x509.Certificate, error) {
			return a.IssueForToken(t.Context(), token, request(t, newKey(t), named("alice")), 0)
		}
	},
	"renewal of a login": func(t *testing.T, a *Authority) exchange {
		held := login(t, a, TokenRequest{Client: "alice"})
		return func() ([]*x509.Certificate, error) {
			return a.RenewClient(t.Context(), held, request(t, newKey(t), named("")).Raw)
		}
	},
	"step's renew": func(t *testing.T, a *Authority) exchange {
		held, step := issue(t, a, Client, named("alice")).Leaf, stepAuthority(t, a)
		return func() ([]*x509.Certificate, error) { return step.Renew(t.Context(), held, nil) }
	},
	"step's rekey": func(t *testing.T, a *Authority) exchange {
		held, step := issue(t, a, Client, named("alice")).Leaf, stepAuthority(t, a)
		return func() ([]*x509.Certificate, error) { return step.Renew(t.Context(), held, newKey(t).Public()) }
	},
}

func stepAuthority(t *testing.T, a *Authority) *StepAuthority {
	t.Helper()
	step, err := a.NewStepAuthority(func(*x509.Certificate) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(step.Close)
	return step
}

func mustRevoke(t *testing.T, a *Authority, r RevokeRequest) RevokeResult {
	t.Helper()
	done, err := a.Revoke(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	return done
}

func mustRenew(t *testing.T, a *Authority, held *x509.Certificate) *x509.Certificate {
	t.Helper()
	renewed, err := renew(t, a, held)
	if err != nil {
		t.Fatal(err)
	}
	return renewed
}

// validOfAlice returns the serial numbers of her certificates that have not expired and are not revoked.
func validOfAlice(t *testing.T, a *Authority) (serials []string) {
	t.Helper()
	all, err := a.ListIssued(t.Context(), func(i IssuedCertificate) bool {
		return i.Name() == "alice" && i.Revoked == nil && time.Now().Before(i.NotAfter)
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range all {
		serials = append(serials, i.SerialNumber.String())
	}
	return serials
}

// interleavingLedger runs a function before each commit, except those of the function itself. An
// error of the function is the commit's.
type interleavingLedger struct {
	Ledger
	before func(ops []Op) error
}

func (l *interleavingLedger) Commit(ctx context.Context, ops []Op) (bool, error) {
	if before := l.before; before != nil {
		l.before = nil
		err := before(ops)
		l.before = before
		if err != nil {
			return false, err
		}
	}
	return l.Ledger.Commit(ctx, ops)
}

func openInterleaved(t *testing.T) (*Authority, *interleavingLedger) {
	t.Helper()
	c := testConfig(t)
	l := &interleavingLedger{Ledger: c.Ledger}
	c.Ledger = l
	return open(t, c), l
}

func TestIssuance_EndsWithTheRevocationOfTheName(t *testing.T) {
	for name, handOut := range credentials {
		t.Run(name, func(t *testing.T) {
			a := open(t, testConfig(t))
			before := handOut(t, a)
			mustRevoke(t, a, RevokeRequest{Which: "alice"})
			if _, err := before(); !errors.Is(err, ErrTokenRevoked) && RefusalReason(err) != ReasonRevoked {
				t.Errorf("a credential from before the revocation: %v", err)
			}
			if _, err := handOut(t, a)(); err != nil {
				t.Errorf("a credential from after the revocation: %v", err)
			}
		})
	}
}

func TestIssuance_InFlightFailsAfterARevocation(t *testing.T) {
	for name, handOut := range credentials {
		t.Run(name, func(t *testing.T) {
			a, l := openInterleaved(t)
			use := handOut(t, a)
			l.before = func([]Op) error {
				mustRevoke(t, a, RevokeRequest{Which: "alice"})
				return nil
			}
			if _, err := use(); err == nil || len(validOfAlice(t, a)) > 0 {
				t.Errorf("%v, and %v are valid", err, validOfAlice(t, a))
			}
		})
	}
}

func TestIssuance_DoesNotOutrunARevocation(t *testing.T) {
	for name, handOut := range credentials {
		t.Run(name, func(t *testing.T) {
			a, l := openInterleaved(t)
			issue(t, a, Client, named("alice"))
			use, issued := handOut(t, a), 0
			l.before = func([]Op) error {
				if _, err := use(); err == nil {
					issued++
				}
				return nil
			}
			mustRevoke(t, a, RevokeRequest{Which: "alice"})
			if issued == 0 {
				t.Error("no certificate was issued during the revocation")
			}
			if valid := validOfAlice(t, a); len(valid) > 0 {
				t.Errorf("%v are valid", valid)
			}
		})
	}
}

func TestIssuance_DoesNotOutrunTheRevocationOfACertificate(t *testing.T) {
	for name, revoke := range map[string]func(*Authority, *x509.Certificate) error{
		"an administrator": func(a *Authority, c *x509.Certificate) error {
			_, err := a.Revoke(t.Context(), RevokeRequest{DER: c.Raw})
			return err
		},
		"the holder": func(a *Authority, c *x509.Certificate) error {
			return a.RevokeCertificate(t.Context(), c, 1, "", "its holder")
		},
	} {
		a, l := openInterleaved(t)
		stolen := issue(t, a, Client, named("alice")).Leaf
		newest := stolen
		l.before = func([]Op) error {
			if renewed, err := renew(t, a, newest); err == nil {
				newest = renewed
			}
			return nil
		}
		if err := revoke(a, stolen); err != nil || newest == stolen || len(validOfAlice(t, a)) > 0 {
			t.Errorf("by %s: %v, and %v are valid", name, err, validOfAlice(t, a))
		}
	}
}

func TestRevocation_ThatIsInterruptedBlocksOnlyItsFamily(t *testing.T) {
	a, l := openInterleaved(t)
	stolen, other := issue(t, a, Client, named("alice")).Leaf, issue(t, a, Client, named("alice")).Leaf
	l.before = func(ops []Op) error {
		if ops[0].Bucket != revocation.ClosedBucket {
			return context.Canceled
		}
		return nil
	}
	if err := a.RevokeCertificate(t.Context(), stolen, 1, "", "its holder"); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	l.before = nil
	mustRenew(t, a, other)
	if _, err := renew(t, a, stolen); RefusalReason(err) != ReasonRevoked {
		t.Errorf("a renewal in the closed family: %v", err)
	}
	if done := mustRevoke(t, a, RevokeRequest{DER: stolen.Raw}); len(done.Certificates) != 1 {
		t.Errorf("the repetition revokes %d certificates", len(done.Certificates))
	}
}

func TestRevocation_EndsTheRepetitionOfALogin(t *testing.T) {
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Client: "alice", Uses: 2})
	r := loginRequest(t, token, "")
	chain, err := a.Login(t.Context(), r)
	if err != nil {
		t.Fatal(err)
	}
	mustRevoke(t, a, RevokeRequest{DER: chain[0].Raw})
	if _, err := a.Login(t.Context(), r); !errors.Is(err, ErrTokenRevoked) {
		t.Errorf("the revoked key logs in again: %v", err)
	}
	if _, err := a.Login(t.Context(), loginRequest(t, token, "")); err != nil {
		t.Errorf("another key: %v", err)
	}
}

func TestRevocation_ByTheHolderCoversTheFamilyOfASupersededCertificate(t *testing.T) {
	a := open(t, testConfig(t))
	stolen := issue(t, a, Client, named("alice")).Leaf
	mustRenew(t, a, stolen)
	for i, c := range []struct {
		code, valid int
		err         error
	}{{4, 1, nil}, {1, 0, nil}, {1, 0, ErrAlreadyRevoked}} {
		err := a.RevokeCertificate(t.Context(), stolen, c.code, "", "a token")
		if valid := validOfAlice(t, a); !errors.Is(err, c.err) || len(valid) != c.valid {
			t.Errorf("step %d: %v, and %v are valid", i, err, valid)
		}
	}
}

func TestIssuance_EndsWithTheRotationAtAMemberThatLags(t *testing.T) {
	for name, handOut := range credentials {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 2)
			leader, lagging := f.members[0], f.members[1]
			use := handOut(t, lagging)
			finishRotationWithout(t, leader, lagging)
			if chain, err := use(); err == nil {
				t.Errorf("a credential of the dropped CA has got a certificate of %s", chain[0].Issuer)
			}
		})
	}
}

func TestAdmit_RefusesATokenOfADroppedRootAtAMemberThatLags(t *testing.T) {
	f := newFleet(t, 2)
	token := createToken(t, f.members[0], TokenRequest{})
	finishRotationWithout(t, f.members[0], f.members[1])
	r := JoinRequest{Token: token, CSR: request(t, newKey(t), named("")).Raw, Name: "blue", Time: time.Now()}
	if _, err := f.members[1].Admit(t.Context(), r, 9); !errors.Is(err, ErrTokenDigest) {
		t.Errorf("%v, want ErrTokenDigest", err)
	}
}

func TestRotation_RevokesTheOldGenerationBeforeTheIssuerChanges(t *testing.T) {
	f := newFleet(t, 2)
	lagging := f.members[1]
	client, member := issue(t, lagging, Client, named("alice")).Leaf, leafOf(lagging)
	finishRotationWithout(t, f.members[0], lagging)
	if err := lagging.LoadRevocations(); err != nil {
		t.Fatal(err)
	}
	if !lagging.RevokedClient(client) || !lagging.RevokedClient(member) {
		t.Error("the client listener accepts a certificate of the dropped generation")
	}
	if lagging.Revoked(member) || lagging.RevokedClient(issue(t, f.members[0], Client, named("bob")).Leaf) {
		t.Error("a connection of a member or of the new generation is closed")
	}
}

// finishRotationWithout replaces the root. The lagging member misses only the last step.
func finishRotationWithout(t *testing.T, leader, lagging *Authority) {
	t.Helper()
	if err := leader.Rotate(t.Context(), RotateRoot, ""); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if err := lagging.refreshCA(t.Context()); err != nil {
			t.Fatal(err)
		}
		if done, err := leader.takeNextStep(t.Context(), leader.ca().record); !done || err != nil {
			t.Fatal(done, err)
		}
	}
}

func TestRevocation_CoversTheRenewalsOfADroppedGeneration(t *testing.T) {
	for _, outside := range []bool{false, true} {
		a := open(t, testConfig(t))
		stolen := issue(t, a, Client, named("alice")).Leaf
		if err := a.Rotate(t.Context(), RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			mustRenew(t, a, stolen)
			if done, err := a.takeNextStep(t.Context(), a.ca().record); !done || err != nil {
				t.Fatal(done, err)
			}
		}
		mustRevoke(t, a, RevokeRequest{DER: stolen.Raw, Outside: outside})
		if valid := validOfAlice(t, a); len(valid) > 0 {
			t.Errorf("with an outside CA: %t: %v are valid", outside, valid)
		}
	}
}

func TestRevocation_CoversTheFamilyUnlessSuperseded(t *testing.T) {
	a := open(t, testConfig(t))
	first, other := issue(t, a, Client, named("alice")).Leaf, issue(t, a, Client, named("alice")).Leaf
	stolen := mustRenew(t, a, first)
	between := mustRenew(t, a, stolen)
	if _, err := stepAuthority(t, a).Renew(t.Context(), between, newKey(t).Public()); err != nil {
		t.Fatal(err)
	}
	if err := a.RevokeCertificate(t.Context(), between, 4, "", "its holder"); err != nil {
		t.Fatal(err)
	}
	mustRevoke(t, a, RevokeRequest{DER: stolen.Raw, Reason: "superseded"})
	if valid := validOfAlice(t, a); len(valid) != 3 {
		t.Errorf("%v are valid, want all but the superseded ones", valid)
	}
	token := createToken(t, a, TokenRequest{Client: "alice"})
	done := mustRevoke(t, a, RevokeRequest{Which: stolen.SerialNumber.String()})
	got, want := validOfAlice(t, a), []string{other.SerialNumber.String()}
	if !slices.Equal(got, want) || done.Untraced != "" {
		t.Errorf("%v are valid, want %v; untraced: %q", got, want, done.Untraced)
	}
	if _, err := a.Login(t.Context(), loginRequest(t, token, "")); err != nil {
		t.Errorf("a token after the revocation of one certificate: %v", err)
	}
}

func TestRevocation_CoversTheRenewalsOfAnExpiredCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := open(t, testConfig(t))
		stolen := issueFor(t, a, "alice", time.Hour).Leaf
		for newest := stolen; time.Since(stolen.NotAfter) < 2*time.Hour; pass(40 * time.Minute) {
			newest = mustRenew(t, a, newest)
		}
		done := mustRevoke(t, a, RevokeRequest{DER: stolen.Raw})
		if valid := validOfAlice(t, a); len(done.Certificates) != 1 || len(valid) > 0 {
			t.Errorf("%d are revoked, and %v are valid", len(done.Certificates), valid)
		}
	})
}

func TestRevocation_NamesTheHolderIfAFamilyIsNotRecorded(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	stolen := issue(t, a, Client, named("alice")).Leaf
	serial := mustRenew(t, a, stolen).SerialNumber.String()
	forget := Op{Bucket: revocation.FamiliesBucket, Key: []byte(serial)} // as if 0.1.0 had renewed it
	if _, err := c.Ledger.Commit(t.Context(), []Op{forget}); err != nil {
		t.Fatal(err)
	}
	if done := mustRevoke(t, a, RevokeRequest{DER: stolen.Raw}); done.Untraced != "alice" {
		t.Errorf("untraced: %q", done.Untraced)
	}
	issue(t, a, Client, named("alice"))
	if done := mustRevoke(t, a, RevokeRequest{Which: serial}); done.Untraced != "alice" {
		t.Errorf("untraced for the renewal: %q", done.Untraced)
	}
	mustRevoke(t, a, RevokeRequest{Which: "alice"})
	if done := mustRevoke(t, a, RevokeRequest{DER: stolen.Raw}); done.Untraced != "" {
		t.Errorf("untraced after the revocation of the name: %q", done.Untraced)
	}
}

func TestRevocation_OfANameSparesOtherTokens(t *testing.T) {
	a := open(t, testConfig(t))
	createToken(t, a, TokenRequest{})
	createToken(t, a, TokenRequest{Client: "alice2"})
	createToken(t, a, TokenRequest{Client: "alice"})
	newOneTimeToken(t, a, OneTimeTokenRequest{Profile: Client, Name: "alice2"})
	if done := mustRevoke(t, a, RevokeRequest{Which: "alice"}); done.Tokens != 1 {
		t.Errorf("%d tokens are revoked", done.Tokens)
	}
}
