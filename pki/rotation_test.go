// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/token"
)

// fleet is members that share a ledger; the first leads.
type fleet struct {
	t       *testing.T
	members []*Authority
	configs []Config
}

func newFleet(t *testing.T, size int) *fleet {
	t.Helper()
	f := &fleet{t: t}
	l := ledgertest.New()
	for n := range size {
		c := testConfig(t)
		c.MemberID, c.Name, c.Ledger, c.Replica = uint64(n+1), fmt.Sprint("member", n+1), l, l.Replica()
		if n > 0 {
			key, err := os.ReadFile(filepath.Join(f.configs[0].Dir, clusterkey.File))
			if err != nil {
				t.Fatal(err)
			}
			if err := os.MkdirAll(c.Dir, 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(c.Dir, clusterkey.File), key, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		f.configs = append(f.configs, c)
		f.members = append(f.members, open(t, c))
	}
	return f
}

// IDs and Changed implement Members.
func (f *fleet) IDs() []uint64 {
	var ids []uint64
	for _, c := range f.configs {
		ids = append(ids, c.MemberID)
	}
	return ids
}

func (f *fleet) Changed() <-chan struct{} { return nil }

// run starts all members, the first as the leader. It must be called in a synctest
// bubble.
func (f *fleet) run() {
	for _, a := range f.members {
		run(f.t, a)
	}
	var g errgroup.Group
	ctx := f.t.Context()
	g.Go(func() error { return f.members[0].RunRotation(ctx, f) })
	g.Go(func() error { return f.members[0].PublishCRLs(ctx) })
	for _, a := range f.members {
		g.Go(func() error { return a.FollowRevocations(ctx) })
	}
	f.t.Cleanup(func() {
		if err := g.Wait(); err != nil {
			f.t.Error(err)
		}
	})
}

// issueFor issues a client certificate with that TTL.
func issueFor(t *testing.T, a *Authority, name string, ttl time.Duration) tls.Certificate {
	t.Helper()
	key := newKey(t)
	chain, err := a.Issue(t.Context(), request(t, key, named(name)), Client, ttl)
	if err != nil {
		t.Fatal(err)
	}
	return newIdentity(key, chain).certificate
}

func (f *fleet) caStatus() CAStatus {
	f.t.Helper()
	s, err := f.members[0].CAStatus(f.t.Context(), f.IDs())
	if err != nil {
		f.t.Fatal(err)
	}
	return s
}

// verified fails the test unless a client that trusts only that root can verify each
// member's chain, with crypto/x509 and with openssl.
func (f *fleet) verified(when, which string, root *x509.Certificate) {
	f.t.Helper()
	roots := x509.NewCertPool()
	roots.AddCert(root)
	for _, a := range f.members {
		shown, err := a.own.certificate(nil)
		if err != nil {
			f.t.Fatal(err)
		}
		between := x509.NewCertPool()
		var rest []*x509.Certificate
		for _, der := range shown.Certificate[1:] {
			c, err := x509.ParseCertificate(der)
			if err != nil {
				f.t.Fatal(err)
			}
			between.AddCert(c)
			rest = append(rest, c)
		}
		if _, err := shown.Leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: between, DNSName: "localhost"}); err != nil {
			f.t.Errorf("%s: a client with the %s root refuses %s: %v", when, which, a.config.Name, err)
		}
		opensslVerify(f.t, when+", the "+which+" root, "+a.config.Name, root, shown.Leaf, rest)
	}
}

// accepted fails the test unless each member accepts all others and the clients.
func (f *fleet) accepted(when string, clients map[string]tls.Certificate) {
	f.t.Helper()
	for _, a := range f.members {
		for _, b := range f.members {
			if err := a.trust.verifyPeer(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leafOf(b)}}); err != nil {
				f.t.Errorf("%s: %s refuses %s: %v", when, a.config.Name, b.config.Name, err)
			}
		}
		for name, c := range clients {
			if err := a.trust.verifyClient(tls.ConnectionState{PeerCertificates: []*x509.Certificate{c.Leaf}}); err != nil {
				f.t.Errorf("%s: %s refuses the client %s: %v", when, a.config.Name, name, err)
			}
		}
	}
}

func TestRotation_RefusesNobodyAtAnyStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 3)
		f.run()
		ctx, first := t.Context(), f.members[0]
		old := first.ca().root
		clients := map[string]tls.Certificate{"alice, of before": issueFor(t, first, "alice", 2*time.Hour)}
		invited, _, err := first.CreateToken(ctx, TokenRequest{TTL: 24 * time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		redeemed := func() error {
			_, err := first.tokens.Check(ctx, token.Redemption{Token: invited, Time: time.Now()})
			return err
		}
		if err := first.Rotate(ctx, RotateRoot, StepPrepared); err != nil {
			t.Fatal(err)
		}
		if err := f.members[1].Rotate(ctx, RotateRoot, ""); !errors.Is(err, ErrRotationInProgress) || !strings.Contains(err.Error(), "--abort") {
			t.Errorf("a second rotation: %v, want ErrRotationInProgress with advice", err)
		}
		fresh := first.ca().generations[1].root
		for _, step := range []RotationStep{StepPrepared, StepTrusted, StepIssuing} {
			if err := f.members[2].Resume(ctx, step); err != nil {
				t.Fatal(err)
			}
			pass(time.Second)
			f.waitsAt(step)
			clients["bob, at "+string(step)] = issueFor(t, f.members[1], "bob", 2*time.Hour)
			f.verified(string(step), "old", old)
			f.verified(string(step), "new", fresh)
			f.accepted(string(step), clients)
			if err := redeemed(); err != nil {
				t.Errorf("at %s, a token from before the rotation: %v", step, err)
			}
		}
		if s := f.caStatus(); len(s.Rotation.Dependents) != 2 || s.Rotation.Dependents[0].Name != "alice" || s.Rotation.Dependents[1].Count != 2 {
			t.Errorf("dependents: %+v, want alice's and two of bob's", s.Rotation.Dependents)
		}
		if err := first.Resume(ctx, ""); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		if err := first.Finish(ctx, f.IDs(), false); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "2 unexpired certificates depend") {
			t.Errorf("finish with dependent certificates: %v", err)
		}
		f.verified("while some hang", "old", old)
		pass(3 * time.Hour) // they expire
		f.endsWith(fresh)
		if err := redeemed(); !errors.Is(err, ErrTokenDigest) {
			t.Errorf("afterwards, a token from before the rotation: %v, want ErrTokenDigest", err)
		}
	})
}

// pending counts the members and admitted machines for which the step waits.
func pending(r *Rotation) int {
	n := len(r.Admitted)
	for _, m := range r.Members {
		if !m.TrustsBoth || r.Step == StepIssuing && !m.Renewed {
			n++
		}
	}
	return n
}

// waitsAt fails the test unless the rotation is paused at the step and clients get
// both roots.
func (f *fleet) waitsAt(step RotationStep) {
	f.t.Helper()
	s := f.caStatus()
	if s.Rotation == nil || s.Rotation.Step != step || pending(s.Rotation) != 0 || len(s.Roots) != 2 || len(s.Rotation.Blockers()) == 0 {
		f.t.Fatalf("at %s: %+v", step, s.Rotation)
	}
	for _, a := range f.members {
		if n := bytes.Count(a.Bundle(), []byte("BEGIN CERTIFICATE")); n != 2 {
			f.t.Errorf("at %s a client gets %d roots, want both", step, n)
		}
	}
}

// endsWith fails the test unless only that root is left, also for members that
// restart without the others.
func (f *fleet) endsWith(root *x509.Certificate) {
	f.t.Helper()
	if s := f.caStatus(); s.Rotation != nil || len(s.Roots) != 1 || !s.Roots[0].Equal(root) {
		f.t.Fatalf("the rotation has not ended: %+v", s)
	}
	f.verified("afterwards", "remaining", root)
	f.accepted("afterwards", map[string]tls.Certificate{"carol": issueFor(f.t, f.members[0], "carol", time.Hour)})
	for _, c := range f.configs {
		c.Offline = true
		if again := open(f.t, c); !again.ca().root.Equal(root) || len(again.ca().roots) != 1 {
			f.t.Errorf("%s restarts with another CA", c.Name)
		}
	}
}

func TestRotation_FinishesByForceWithDependentCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 3)
		f.run()
		ctx, first := t.Context(), f.members[0]
		alice := issueFor(t, first, "alice", 2*time.Hour)
		if err := first.Finish(ctx, f.IDs(), true); !errors.Is(err, ErrRotation) {
			t.Errorf("finish without a rotation: %v", err)
		}
		if err := first.Rotate(ctx, RotateIntermediate, StepTrusted); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		if err := first.Finish(ctx, f.IDs(), true); !errors.Is(err, ErrRotation) {
			t.Errorf("finish before the new one issues: %v", err)
		}
		if err := first.Resume(ctx, ""); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		if lists := crlsOf(first); len(lists) != 2 {
			t.Errorf("%d revocation lists, want one of each issuer", len(lists))
		}
		stranger := append(f.IDs(), 99)
		if err := first.Finish(ctx, stranger, true); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "member 0000000000000063") {
			t.Errorf("finished by force before every member has renewed: %v", err)
		}
		if err := first.Finish(ctx, f.IDs(), true); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		if s := f.caStatus(); s.Rotation != nil || len(s.Intermediates) != 1 || len(s.Roots) != 1 {
			t.Fatalf("the rotation has not ended: %+v", s)
		}
		f.accepted("afterwards", nil)
		events, err := first.Events(ctx, time.Time{})
		if err != nil {
			t.Fatal(err)
		}
		var steps []string
		for _, e := range events {
			if e.Kind == audit.Rotate {
				steps = append(steps, e.Message)
			}
		}
		want := []string{"CA rotation begun", "CA rotation at step trusted", "CA rotation at step issuing", "CA rotation complete: old generation dropped"}
		if !slices.Equal(steps, want) {
			t.Errorf("the audit log has %q, want %q", steps, want)
		}
		for _, a := range f.members {
			if !a.Revoked(alice.Leaf) || a.Revoked(leafOf(f.members[1])) {
				t.Errorf("%s: alice's connections stay open, or members' connections were closed", a.config.Name)
			}
			if err := a.trust.verifyClient(tls.ConnectionState{PeerCertificates: []*x509.Certificate{alice.Leaf}}); RefusalReason(err) != ReasonUnknownAuthority {
				t.Errorf("%s: a certificate of the intermediate that was dropped: %v", a.config.Name, err)
			}
		}
	})
}

func TestRotation_CanBeAbortedAtEachStep(t *testing.T) {
	for _, step := range []RotationStep{StepPrepared, StepTrusted, StepIssuing} {
		t.Run(string(step), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t, 3)
				f.run()
				ctx, first := t.Context(), f.members[0]
				old := first.ca().root
				if err := first.Rotate(ctx, RotateRoot, StepPrepared); err != nil {
					t.Fatal(err)
				}
				if err := first.Resume(ctx, step); err != nil {
					t.Fatal(err)
				}
				pass(time.Second)
				fresh := f.caStatus().Roots[0].Certificate
				if step != StepIssuing {
					fresh = f.caStatus().Roots[1].Certificate
				}
				clients := map[string]tls.Certificate{"bob": issueFor(t, first, "bob", 2*time.Hour)}
				if err := f.members[1].Abort(ctx); err != nil {
					t.Fatal(err)
				}
				if step == StepIssuing { // bob's depends on the new generation
					if err := f.members[2].Abort(ctx); !errors.Is(err, ErrRotation) {
						t.Errorf("aborted twice: %v", err)
					}
					pass(time.Second)
					f.verified("going back", "old", old)
					f.verified("going back", "new", fresh)
					f.accepted("going back", clients)
					if s := f.caStatus(); s.Rotation == nil || !s.Rotation.Reverting || len(s.Rotation.Dependents) != 1 || pending(s.Rotation) != 0 {
						t.Fatalf("during the abort: %+v", s.Rotation)
					}
					pass(3 * time.Hour)
				}
				pass(time.Second)
				if s := f.caStatus(); s.Rotation != nil || len(s.Roots) != 1 || !s.Roots[0].Equal(old) {
					t.Fatalf("after the abort: %+v", s)
				}
				f.verified("back", "old", old)
				f.accepted("back", nil)
				if err := first.Rotate(ctx, RotateRoot, ""); err != nil {
					t.Errorf("the next rotation: %v", err)
				}
			})
		})
	}
}

// A member that was down has only its ca.json when it returns. The new generation
// must not issue certificates before that file contains it.
func TestRotation_WaitsForCertificatesWhileTheClockIsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1)
		first, began := f.members[0], time.Now()
		first.config.ConfirmedTime = func(time.Time) time.Time { return began }
		f.run()
		issueFor(t, first, "alice", time.Hour)
		if err := first.Rotate(t.Context(), RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		pass(2 * time.Hour)
		if f.caStatus().Rotation == nil {
			t.Error("the old generation was dropped by the time of day alone")
		}
	})
}

func TestRotation_WaitsForEveryMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 3)
		away := f.members[2]
		f.members = f.members[:2]
		f.run()
		ctx := t.Context()
		if err := f.members[0].Rotate(ctx, RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		pass(time.Hour)
		s := f.caStatus()
		if s.Rotation == nil || s.Rotation.Step != StepPrepared || pending(s.Rotation) != 1 || !strings.Contains(s.Rotation.Blockers()[0], "member 0000000000000003") {
			t.Fatalf("without one member: %+v", s.Rotation)
		}
		run(t, away)
		f.members = append(f.members, away)
		pass(time.Minute)
		if s := f.caStatus(); s.Rotation != nil {
			t.Errorf("with all members and without dependent certificates: %+v", s.Rotation)
		}
		f.accepted("with all", nil)
	})
}

// A machine that was admitted before the rotation knows only the old generation.
func TestRotation_WaitsForAnAdmittedMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1)
		f.run()
		ctx, first := t.Context(), f.members[0]
		token, info, err := first.CreateToken(ctx, TokenRequest{})
		if err != nil {
			t.Fatal(err)
		}
		key := newKey(t)
		machine := request(t, key, x509.CertificateRequest{})
		if _, err := first.Admit(ctx, JoinRequest{Token: token, CSR: machine.Raw, Name: "late", Time: time.Now()}, 7); err != nil {
			t.Fatal(err)
		}
		if err := first.Rotate(ctx, RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		if s := f.caStatus(); s.Rotation == nil || s.Rotation.Step != StepPrepared || len(s.Rotation.Admitted) != 1 {
			t.Fatalf("the rotation does not wait for the machine: %+v", s.Rotation)
		}
		if _, err := first.RevokeToken(ctx, info.ID); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		if s := f.caStatus(); s.Rotation != nil {
			t.Errorf("the rotation waits for a machine that can no longer join: %+v", s.Rotation)
		}
	})
}

// The key of a certificate request may be resealed while its certificate is
// imported.
func TestRotation_StopsRetryingAfterAConflict(t *testing.T) {
	a := open(t, testConfig(t))
	gone := Op{Bucket: ledger.CABucket, Key: []byte(importRequestKey), If: Equals, Old: []byte("as it was")}
	err := a.beginRotation(t.Context(), RotateRoot, "", func(old caRecord, key clusterkey.Key) (generationRecord, error) {
		return makeGeneration(t.Context(), a.config.ClusterID, old.nextNumber(), key)
	}, gone)
	if !errors.Is(err, ledger.ErrConflict) || a.ca().record.Rotation != nil {
		t.Errorf("%v, want errChanged", err)
	}
}

func FuzzDecodeConfirmation(f *testing.F) {
	f.Add([]byte(`{"format":1,"version":3,"issuer":"00"}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if s, err := decodeConfirmation(raw); err == nil && s.Format != confirmationFormat {
			t.Errorf("format %d was read", s.Format)
		}
	})
}
