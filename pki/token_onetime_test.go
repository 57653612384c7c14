// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

func newOneTimeToken(t testing.TB, a *Authority, o OneTimeTokenRequest) string {
	t.Helper()
	if o.Addresses == nil {
		o.Addresses = []string{"green:2381"}
	}
	token, err := a.CreateOneTimeToken(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// forAlice returns a token for a client certificate of alice.
func forAlice(t testing.TB, a *Authority) string {
	return newOneTimeToken(t, a, OneTimeTokenRequest{Profile: Client, Name: "alice"})
}

func TestOneTimeToken_IsUsedOnceByConcurrentRequests(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	token := forAlice(t, a)
	var wins, losses atomic.Int32
	var all sync.WaitGroup
	for range 24 {
		all.Go(func() {
			checked, err := a.VerifySignToken(token)
			if err != nil {
				t.Error(err)
				return
			}
			switch err := a.UseOneTimeToken(t.Context(), checked); {
			case err == nil:
				wins.Add(1)
			case errors.Is(err, ErrTokenUsed):
				losses.Add(1)
			default:
				t.Error(err)
			}
		})
	}
	all.Wait()
	if wins.Load() != 1 || losses.Load() != 23 {
		t.Errorf("%d requests succeeded, %d got ErrTokenUsed", wins.Load(), losses.Load())
	}
	l := c.Ledger.(*ledgertest.Memory)
	for at, end := range l.Ends {
		if strings.HasPrefix(at, "pki/used_ott") && (end.IsZero() || end.After(time.Now().Add(time.Hour))) {
			t.Errorf("the record of the use is kept until %v", end)
		}
	}
	if n := l.Count(t, "pki/used_ott"); n != 1 {
		t.Errorf("%d uses are recorded", n)
	}
}

func TestOneTimeToken_HasNameAndProfile(t *testing.T) {
	a := open(t, testConfig(t))
	alice, err := a.VerifySignToken(forAlice(t, a))
	if err != nil || alice.Profile != Client || alice.Subject != "alice" {
		t.Errorf("got %+v, %v", alice, err)
	}
	web, err := a.VerifySignToken(newOneTimeToken(t, a, OneTimeTokenRequest{Profile: Server, Name: "web.example.org", Hosts: []string{"10.0.0.1"}}))
	if err != nil || web.Profile != Server || !slices.Equal(web.Hosts, []string{"web.example.org", "10.0.0.1"}) {
		t.Errorf("got %+v, %v", web, err)
	}
}

func TestOneTimeToken_IsNotCreatedForBadRequests(t *testing.T) {
	a := open(t, testConfig(t))
	addresses := []string{"green:2381"}
	for name, test := range map[string]struct {
		ask  OneTimeTokenRequest
		want error
	}{
		"a member":            {OneTimeTokenRequest{Profile: Peer, Name: "green", Addresses: addresses}, ErrProfile},
		"a member's name":     {OneTimeTokenRequest{Profile: Client, Name: "member/1", Addresses: addresses}, ErrName},
		"an invalid host":     {OneTimeTokenRequest{Profile: Server, Name: "a..b", Addresses: addresses}, ErrName},
		"a TTL of two months": {OneTimeTokenRequest{Profile: Client, Name: "alice", Addresses: addresses, TTL: 60 * 24 * time.Hour}, ErrTokenRequest},
		"no CA address":       {OneTimeTokenRequest{Profile: Client, Name: "alice"}, ErrTokenRequest},
		"a negative TTL":      {OneTimeTokenRequest{Profile: Client, Name: "alice", Addresses: addresses, TTL: -time.Second}, ErrTokenRequest},
	} {
		if token, err := a.CreateOneTimeToken(t.Context(), test.ask); !errors.Is(err, test.want) {
			t.Errorf("%s: got %q, %v", name, token, err)
		}
	}
}

// sign creates a token with a key.
func sign(t testing.TB, key *jose.JSONWebKey, claims any) string {
	t.Helper()
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, nil)
	if err != nil {
		t.Fatal(err)
	}
	token, err := jose.Signed(signer).Claims(claims).Serialize()
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func TestOneTimeToken_ForgeriesAreRefusedAndWriteNothing(t *testing.T) {
	c := testConfig(t)
	a, other := open(t, c), open(t, testConfig(t))
	client, err := a.OneTimeTokenKey(Client)
	if err != nil {
		t.Fatal(err)
	}
	forger := &jose.JSONWebKey{Key: newKey(t), KeyID: client.KeyID}
	good := jose.Claims{
		Issuer: "client", Subject: "alice", ID: "1", Audience: jose.Audience{"https://green/1.0/sign"},
		Expiry: jose.NewNumericDate(time.Now().Add(time.Minute)),
	}
	with := func(change func(*jose.Claims)) jose.Claims {
		out := good
		change(&out)
		return out
	}
	valid := forAlice(t, a)
	before := c.Ledger.(*ledgertest.Memory).Calls
	for name, test := range map[string]struct {
		token string
		want  error
	}{
		"another cluster's":                  {forAlice(t, other), ErrTokenUnknown},
		"forged, with the ID of a valid key": {sign(t, forger, good), ErrTokenUnknown},
		"of another profile's issuer":        {sign(t, client, with(func(c *jose.Claims) { c.Issuer = "server" })), ErrTokenUnknown},
		"without an id":                      {sign(t, client, with(func(c *jose.Claims) { c.ID = "" })), ErrTokenFormat},
		"without an expiry":                  {sign(t, client, with(func(c *jose.Claims) { c.Expiry = nil })), ErrTokenFormat},
		"without an audience":                {sign(t, client, with(func(c *jose.Claims) { c.Audience = nil })), ErrTokenFormat},
		"for a revocation":                   {sign(t, client, with(func(c *jose.Claims) { c.Audience = jose.Audience{"https://green/1.0/revoke"} })), ErrTokenFormat},
		"valid for a year":                   {sign(t, client, with(func(c *jose.Claims) { c.Expiry = jose.NewNumericDate(time.Now().AddDate(1, 0, 0)) })), ErrTokenFormat},
		"expired":                            {sign(t, client, with(func(c *jose.Claims) { c.Expiry = jose.NewNumericDate(time.Now().AddDate(0, 0, -1)) })), ErrTokenExpired},
		"not yet valid":                      {sign(t, client, with(func(c *jose.Claims) { c.NotBefore = jose.NewNumericDate(time.Now().Add(time.Hour)) })), ErrClock},
		"no token":                           {"a.b", ErrTokenFormat},
		"truncated":                          {valid[:100], ErrTokenFormat},
	} {
		if out, err := a.VerifySignToken(test.token); !errors.Is(err, test.want) {
			t.Errorf("%s: got %+v, %v", name, out, err)
		}
	}
	if after := c.Ledger.(*ledgertest.Memory).Calls; after != before {
		t.Errorf("checking tokens asked the ledger %d times", after-before)
	}
}

func TestOneTimeToken_Expires(t *testing.T) {
	c := testConfig(t)
	synctest.Test(t, func(t *testing.T) {
		a := open(t, c)
		token := newOneTimeToken(t, a, OneTimeTokenRequest{Profile: Client, Name: "alice", TTL: time.Minute})
		time.Sleep(time.Minute + time.Second) // in a synctest bubble
		if out, err := a.VerifySignToken(token); !errors.Is(err, ErrTokenExpired) {
			t.Errorf("got %+v, %v", out, err)
		}
	})
}

// The current issuer's key signs the tokens, which are valid as long as its
// certificates.
func TestOneTimeToken_IsValidAsLongAsItsGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 2)
		f.run()
		ctx, first := t.Context(), f.members[0]
		issueFor(t, first, "bob", 2*time.Hour) // the old generation stays, since his certificate depends on it
		made := map[string]string{}
		add := func(when string) {
			made[when] = newOneTimeToken(t, first, OneTimeTokenRequest{Profile: Client, Name: "alice", TTL: 24 * time.Hour})
			made["for a server, "+when] = newOneTimeToken(t, first, OneTimeTokenRequest{Profile: Server, Name: "web.example.org", TTL: 24 * time.Hour})
		}
		add("before")
		if err := first.Rotate(ctx, RotateRoot, StepPrepared); err != nil {
			t.Fatal(err)
		}
		for _, step := range []RotationStep{StepPrepared, StepTrusted, StepIssuing} {
			if err := first.Resume(ctx, step); err != nil {
				t.Fatal(err)
			}
			pass(time.Second)
			f.waitsAt(step)
			add("at " + string(step))
			for when, token := range made {
				for _, a := range f.members {
					if _, err := a.VerifySignToken(token); err != nil {
						t.Errorf("at %s, at %s, the token made %s: %v", step, a.config.Name, when, err)
					}
				}
			}
		}
		old, err := first.VerifySignToken(made["before"])
		if err != nil {
			t.Fatal(err)
		}
		if chain, err := f.members[1].IssueForToken(ctx, old, request(t, newKey(t), named("alice")), time.Hour); err != nil || !first.ca().issued(chain[0]) {
			t.Errorf("a certificate for a token from before the rotation: %v", err)
		}
		if err := first.Resume(ctx, ""); err != nil {
			t.Fatal(err)
		}
		pass(3 * time.Hour)
		if _, err := first.VerifySignToken(made["before"]); !errors.Is(err, ErrTokenUnknown) || !strings.Contains(err.Error(), "cleatctl token step") {
			t.Errorf("a token of the dropped generation: %v", err)
		}
		if _, err := first.VerifySignToken(made["at issuing"]); err != nil {
			t.Errorf("a token of the new generation: %v", err)
		}
	})
}

func FuzzVerifySignToken(f *testing.F) {
	a := open(f, testConfig(f))
	f.Add(forAlice(f, a))
	f.Add("e30.e30.e30")
	f.Fuzz(func(t *testing.T, token string) {
		out, err := a.VerifySignToken(token)
		if err == nil && out.Subject != "alice" {
			t.Errorf("%q is accepted as %+v", token, out)
		}
	})
}
