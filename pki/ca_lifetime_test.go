// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/smallstep/certificates/authority/provisioner"

	"github.com/cleatd/cleat/pki/internal/profile"
)

const oneDay = 24 * time.Hour

// useCA makes a rotation's new generation issue. It replaces the leader, whose timers would
// make months in a synctest bubble slow.
func useCA(t *testing.T, a *Authority) {
	t.Helper()
	if err := a.updateCA(t.Context(), func(r *caRecord) error {
		r.swapGenerations()
		r.beginStep(StepIssuing)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// openImported returns an Authority whose root, intermediate and the certificate between
// them have these lifetimes.
func openImported(t *testing.T, rootLife, betweenLife, ownLife time.Duration) *Authority {
	t.Helper()
	a := open(t, testConfig(t))
	root, template := externalCA{t: t, key: newKey(t)}, caOf("root", rootLife)
	root.cert = root.sign(template, template, root.key.Public(), root.key)
	between := root.below(caOf("between", betweenLife))
	own := between.below(caOf("own", ownLife))
	if err := a.Import(t.Context(), EncodePEM(own.cert, between.cert, root.cert), own.keyPEM(), ""); err != nil {
		t.Fatal(err)
	}
	useCA(t, a)
	if err := a.updateCA(t.Context(), func(r *caRecord) error { r.endRotation(); return nil }); err != nil {
		t.Fatal(err)
	}
	return a
}

// renewalsOf returns the ways to renew a client's certificate.
func renewalsOf(t *testing.T, a *Authority) map[string]func(*x509.Certificate) *x509.Certificate {
	step, err := a.NewStepAuthority(func(*x509.Certificate) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(step.Close)
	first := func(chain []*x509.Certificate, err error) *x509.Certificate {
		if err != nil {
			t.Fatal(err)
		}
		return chain[0]
	}
	return map[string]func(*x509.Certificate) *x509.Certificate{
		"cleatctl renew": func(held *x509.Certificate) *x509.Certificate {
			return first(a.RenewClient(t.Context(), held, request(t, newKey(t), named("")).Raw))
		},
		"step renew": func(held *x509.Certificate) *x509.Certificate { return first(step.Renew(t.Context(), held, nil)) },
		"step rekey": func(held *x509.Certificate) *x509.Certificate {
			return first(step.Renew(t.Context(), held, newKey(t).Public()))
		},
	}
}

func TestLifetime_IsShortenedToTheIntermediate(t *testing.T) {
	const short, long = 40 * oneDay, 400 * oneDay
	for name, lives := range map[string][3]time.Duration{"root": {short, long, long}, "chain": {long, short, long}, "intermediate": {long, long, short}} {
		synctest.Test(t, func(t *testing.T) {
			a, end := openImported(t, lives[0], lives[1], lives[2]), time.Now().Add(short)
			got := map[string]*x509.Certificate{
				"cert issue": issueFor(t, a, "alice", 0).Leaf,
				"login":      login(t, a, TokenRequest{Client: "alice"}),
			}
			pass(time.Hour)
			for how, renew := range renewalsOf(t, a) {
				got[how] = renew(got["login"])
			}
			for how, leaf := range got {
				if leaf.NotAfter.Equal(end) != (name == "intermediate") {
					t.Errorf("%s, with a short %s: valid until %v, and that until %v", how, name, leaf.NotAfter, end)
				}
			}
			if life := lifeOf(issueFor(t, a, "bob", oneDay).Leaf); life != oneDay {
				t.Errorf("a lifetime that fits became %v", life)
			}
			reported := false
			for _, c := range a.Certificates() {
				reported = reported || c.Kind == name && c.NotAfter.Equal(end)
			}
			if !reported || !a.Imported() {
				t.Errorf("the short %s is not reported as part of an imported CA", name)
			}
		})
	}
}

func TestLifetime_IsTheRequestedOneAgainUnderTheNextCA(t *testing.T) {
	for _, ttl := range []time.Duration{2 * oneDay, 300 * oneDay} { // below and above the default
		synctest.Test(t, func(t *testing.T) {
			a := open(t, testConfig(t))
			pass(time.Until(a.ca().root.NotAfter) - oneDay)
			first := login(t, a, TokenRequest{Client: "alice", CertTTL: ttl})
			pass(time.Hour)
			ways := renewalsOf(t, a)
			shortened := map[string]*x509.Certificate{}
			for how, renew := range ways {
				shortened[how] = renew(first)
			}
			if err := a.Rotate(t.Context(), RotateRoot, ""); err != nil {
				t.Fatal(err)
			}
			useCA(t, a)
			for before, held := range shortened {
				for how, renew := range ways {
					leaf := renew(held)
					if lifeOf(leaf) != ttl || shorteningOf(leaf.Extensions).requested != 0 {
						t.Errorf("%s after %s: lifetime %v, recorded %v; want %v and none", how, before, lifeOf(leaf), shorteningOf(leaf.Extensions).requested, ttl)
					}
				}
			}
		})
	}
}

func TestLifetime_StepCannotRenewInALoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := openImported(t, 400*oneDay, 400*oneDay, 40*oneDay)
		step, err := a.NewStepAuthority(func(*x509.Certificate) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		defer step.Close()
		held := login(t, a, TokenRequest{Client: "alice"})
		for i, after := range []time.Duration{0, time.Minute, time.Hour} {
			pass(after)
			chain, err := step.Renew(t.Context(), held, nil)
			if throttled := i == 1; errors.Is(err, ErrTTL) != throttled || (err != nil) != throttled {
				t.Fatalf("after %v: %v", after, err)
			}
			if err == nil {
				held = chain[0]
			}
		}
	})
}

func TestLifetime_AnExpiredCASaysHowToReplaceIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, imported := open(t, testConfig(t)), openImported(t, 400*oneDay, 400*oneDay, 40*oneDay)
		refuses := func(a *Authority, advice string) {
			_, err := a.Issue(t.Context(), request(t, newKey(t), named("alice")), Client, 0)
			if !errors.Is(err, ErrTTL) || !strings.Contains(err.Error(), "the CA expired at") || !strings.Contains(err.Error(), advice) {
				t.Errorf("got %v, want the expiry and %q", err, advice)
			}
		}
		pass(41 * oneDay)
		refuses(imported, "ca import --csr")
		pass(time.Until(own.ca().root.NotAfter))
		refuses(own, "ca rotate --root")
	})
}

func TestLifetime_MembersDoNotRenewInALoopAroundTheExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := open(t, testConfig(t))
		pass(time.Until(a.ca().root.NotAfter) - time.Hour)
		run(t, a)
		pass(2 * time.Hour)
		renewed, failed := value(t, a.metrics.renewals.WithLabelValues("ok")), value(t, a.metrics.renewals.WithLabelValues("failed"))
		if renewed == 0 || renewed > 15 || failed > 130 {
			t.Errorf("%v renewals in the CA's last hour, and %v attempts in the next", renewed, failed)
		}
	})
}

func FuzzShortening(f *testing.F) {
	for _, text := range []string{"2160h0m0s", "-1s", "999999h", "soon"} {
		seed, err := (&provisioner.Extension{Name: "client", KeyValuePairs: []string{requestedTTLKey, text}}).Marshal()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		ttl := shorteningOf([]pkix.Extension{{Id: provisioner.StepOIDProvisioner, Value: value}}).requested
		if ttl != 0 && (ttl < profile.MinTTL || ttl > profile.MaxTTL) {
			t.Errorf("TTL %v", ttl)
		}
	})
}
