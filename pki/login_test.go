// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/smallstep/certificates/db"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/token"
)

// loginRequest returns a valid request.
func loginRequest(t testing.TB, token Token, name string) LoginRequest {
	t.Helper()
	return LoginRequest{Token: token, CSR: request(t, newKey(t), named(name)).Raw, Time: time.Now()}
}

func login(t testing.TB, a *Authority, i TokenRequest) *x509.Certificate {
	t.Helper()
	chain, err := a.Login(t.Context(), loginRequest(t, createToken(t, a, i), ""))
	if err != nil {
		t.Fatal(err)
	}
	return chain[0]
}

func renew(t testing.TB, a *Authority, shown *x509.Certificate) (*x509.Certificate, error) {
	t.Helper()
	chain, err := a.RenewClient(t.Context(), shown, request(t, newKey(t), named("")).Raw)
	if err != nil {
		return nil, err
	}
	return chain[0], nil
}

func lifeOf(leaf *x509.Certificate) time.Duration { return leaf.NotAfter.Sub(issuedAt(leaf)) }

func TestLogin_IssuesOnlyTheNameInTheToken(t *testing.T) {
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Client: "alice", CertTTL: time.Hour, Uses: 2})
	if _, err := a.Login(t.Context(), loginRequest(t, token, "bob")); !errors.Is(err, ErrName) {
		t.Errorf("request for bob: %v, want ErrName", err)
	}
	for _, name := range []string{"", "alice"} {
		chain, err := a.Login(t.Context(), loginRequest(t, token, name))
		if err != nil {
			t.Fatal(err) // bob's attempt was counted
		}
		leaf := chain[0]
		if leaf.Subject.CommonName != "alice" || len(leaf.URIs)+len(leaf.DNSNames) != 0 || !slices.Equal(leaf.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}) {
			t.Errorf("got %s for %v, %v, %v", leaf.Subject, leaf.ExtKeyUsage, leaf.URIs, leaf.DNSNames)
		}
		if life := lifeOf(leaf); life < time.Hour || life > time.Hour+time.Second {
			t.Errorf("lifetime %v, want an hour", life)
		}
	}
	if _, err := a.Login(t.Context(), loginRequest(t, token, "")); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("a third time: %v, want ErrTokenUsed", err)
	}
	list, err := a.Tokens(t.Context())
	if err != nil || len(list) != 1 || list[0].Client != "alice" || list[0].Role != "" || list[0].Left != 0 || len(list[0].Joined) != 0 {
		t.Errorf("listed as %+v, %v", list, err)
	}
}

func TestLogin_RefusesJoinTokens(t *testing.T) {
	a := open(t, testConfig(t))
	machine, client := createToken(t, a, TokenRequest{}), createToken(t, a, TokenRequest{Client: "alice"})
	if _, err := a.Login(t.Context(), loginRequest(t, machine, "")); !errors.Is(err, ErrTokenKind) {
		t.Errorf("logged in with a join token: %v", err)
	}
	join := token.Redemption{Token: client, Key: []byte("key"), Time: time.Now(), Member: 7}
	_, _, redeemed := a.tokens.Redeem(t.Context(), join)
	_, checked := a.tokens.Check(t.Context(), join)
	_, admitted := a.Admit(t.Context(), JoinRequest{Token: client, CSR: request(t, newKey(t), named("")).Raw, Name: "blue", Time: time.Now()}, 9)
	for name, err := range map[string]error{"redeem": redeemed, "check": checked, "admit": admitted} {
		if !errors.Is(err, ErrTokenKind) {
			t.Errorf("%s with a client's token: %v", name, err)
		}
	}
	if list, err := a.Tokens(t.Context()); err != nil || list[0].Left != 1 || list[1].Left != 1 {
		t.Errorf("%+v, %v: want none used", list, err)
	}
}

func TestLogin_TokenRequestsThatNobodyCouldUseAreRefused(t *testing.T) {
	a := open(t, testConfig(t))
	for name, i := range map[string]TokenRequest{
		"a member's name":                    {Client: "member/1"},
		"a name of two lines":                {Client: "a\nb"},
		"a name too long":                    {Client: strings.Repeat("x", profile.MaxNameBytes+1)},
		"with a member ID":                   {Client: "alice", Member: 3},
		"with a role":                        {Client: "alice", Role: RoleLearner},
		"a short certificate TTL":            {Client: "alice", CertTTL: time.Millisecond},
		"a negative certificate TTL":         {Client: "alice", CertTTL: -time.Hour},
		"a certificate TTL without a client": {CertTTL: time.Hour},
		"a token TTL beyond the limit":       {Client: "alice", TTL: 30*24*time.Hour + 1},
	} {
		if _, _, err := a.CreateToken(t.Context(), i); !errors.Is(err, ErrTokenRequest) {
			t.Errorf("%s: %v, want ErrInvitation", name, err)
		}
	}
}

func TestLogin_WritesNothingForABadRequest(t *testing.T) {
	c := testConfig(t)
	l := c.Ledger.(*ledgertest.Memory)
	a := open(t, c)
	token, never := createToken(t, a, TokenRequest{Client: "alice"}), Token{Digest: sha256.Sum256(a.ca().root.Raw)}
	before := fmt.Sprint(l.Values)
	honest := loginRequest(t, token, "")
	spoilt := request(t, newKey(t), named("")).Raw
	spoilt[len(spoilt)-1] ^= 1
	for name, test := range map[string]struct {
		r    LoginRequest
		want error
	}{
		"an unknown token":           {LoginRequest{Token: never, CSR: honest.CSR, Time: time.Now()}, ErrTokenUnknown},
		"a token of another cluster": {LoginRequest{Token: createToken(t, open(t, testConfig(t)), TokenRequest{Client: "alice"}), CSR: honest.CSR, Time: time.Now()}, ErrTokenDigest},
		"another name":               {loginRequest(t, token, "root"), ErrName},
		"no request":                 {LoginRequest{Token: token, Time: time.Now()}, ErrCertificateRequest},
		"a request far too long":     {LoginRequest{Token: token, CSR: make([]byte, profile.MaxRequestBytes+1), Time: time.Now()}, ErrCertificateRequest},
		"a forged signature":         {LoginRequest{Token: token, CSR: spoilt, Time: time.Now()}, ErrCertificateRequest},
		"a wrong clock":              {LoginRequest{Token: token, CSR: honest.CSR, Time: time.Now().Add(time.Hour)}, ErrClock},
	} {
		if _, err := a.Login(t.Context(), test.r); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
	}
	if fmt.Sprint(l.Values) != before {
		t.Error("the ledger has changed")
	}
}

func TestLogin_CountsARepeatedRequestOnce(t *testing.T) {
	c := testConfig(t)
	l := c.Ledger.(*ledgertest.Memory)
	a := open(t, c)
	r := loginRequest(t, createToken(t, a, TokenRequest{Client: "alice"}), "")
	l.FailAt, l.FailAfter = l.Calls+2, true // the use is counted, but the client gets an error
	if _, err := a.Login(t.Context(), r); !errors.Is(err, ledgertest.Err) {
		t.Fatalf("%v, want the ledger's error", err)
	}
	if _, err := a.Login(t.Context(), r); err != nil {
		t.Errorf("again with the same key: %v", err)
	}
	if _, err := a.Login(t.Context(), loginRequest(t, r.Token, "")); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("with another key: %v, want ErrTokenUsed", err)
	}
}

func TestLogin_CountsConcurrentUsesExactly(t *testing.T) {
	const clients, uses = 16, 3
	a := open(t, testConfig(t))
	token := createToken(t, a, TokenRequest{Client: "alice", Uses: uses})
	errs := make([]error, clients)
	var wg sync.WaitGroup
	for i := range clients {
		r := loginRequest(t, token, "")
		wg.Go(func() { _, errs[i] = a.Login(t.Context(), r) })
	}
	wg.Wait()
	in := 0
	for _, err := range errs {
		if err == nil {
			in++
		} else if !errors.Is(err, ErrTokenUsed) {
			t.Error(err)
		}
	}
	if in != uses {
		t.Errorf("%d logged in, want %d", in, uses)
	}
}

// After a hundred renewals the certificate has the same name and TTL.
func TestRenewClient_KeepsNameAndTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := open(t, testConfig(t))
		first := login(t, a, TokenRequest{Client: "alice", CertTTL: 10 * time.Second})
		leaf := first
		for range 100 {
			time.Sleep(lifeOf(leaf)*6/10 + 7*time.Millisecond) // in a synctest bubble
			next, err := renew(t, a, leaf)
			if err != nil {
				t.Fatal(err)
			}
			if next.Subject.String() != first.Subject.String() || next.SerialNumber.Cmp(leaf.SerialNumber) == 0 || bytes.Equal(next.RawSubjectPublicKeyInfo, leaf.RawSubjectPublicKeyInfo) {
				t.Fatalf("renewed: %s with serial %s", next.Subject, next.SerialNumber)
			}
			leaf = next
		}
		if life := lifeOf(leaf); life < 9*time.Second || life > 11*time.Second {
			t.Errorf("lifetime %v after a hundred renewals", life)
		}
		same := newKey(t)
		for range 2 {
			chain, err := a.RenewClient(t.Context(), leaf, request(t, same, named("alice")).Raw)
			if err != nil || !same.PublicKey.Equal(chain[0].PublicKey) {
				t.Fatalf("with the same key: %v", err)
			}
			leaf = chain[0]
		}
	})
}

func TestRenewClient_RefusesWithAReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		a := open(t, c)
		old := login(t, a, TokenRequest{Client: "alice", CertTTL: time.Second})
		time.Sleep(10 * time.Second)
		good, revoked := login(t, a, TokenRequest{Client: "alice"}), login(t, a, TokenRequest{Client: "alice"})
		if err := a.ca().database(t.Context()).Revoke(&db.RevokedCertificateInfo{Serial: revoked.SerialNumber.String()}); err != nil {
			t.Fatal(err)
		}
		service := issue(t, a, Server, x509.CertificateRequest{DNSNames: []string{"db.example.org"}}).Leaf
		strange := login(t, open(t, testConfig(t)), TokenRequest{Client: "alice"})
		for name, test := range map[string]struct {
			shown  *x509.Certificate
			reason string
		}{
			"expired":                           {old, ReasonExpired},
			"of another CA":                     {strange, ReasonUnknownAuthority},
			"a service's":                       {service, ReasonWrongUsage},
			"a member's":                        {leafOf(a), ReasonWrongUsage},
			"revoked":                           {revoked, ReasonRevoked},
			"signed by the CA, not recorded":    {forge(t, a, "alice", big.NewInt(77)), ReasonUnknownAuthority},
			"with the serial number of another": {forge(t, a, "root", good.SerialNumber), ReasonUnknownAuthority},
		} {
			_, err := renew(t, a, test.shown)
			var refusal *Refusal
			if !errors.As(err, &refusal) || refusal.Reason() != test.reason {
				t.Errorf("%s: %v, want %s", name, err, test.reason)
			}
		}
		if _, err := a.RenewClient(t.Context(), good, request(t, newKey(t), named("root")).Raw); !errors.Is(err, ErrName) {
			t.Errorf("another name: %v, want ErrName", err)
		}
		if _, err := a.RenewClient(t.Context(), good, nil); !errors.Is(err, ErrCertificateRequest) {
			t.Errorf("no request: %v, want ErrRequest", err)
		}
		c.Ledger.(*ledgertest.Memory).Fail(ledgertest.Err)
		if _, err := renew(t, a, good); !errors.Is(err, ledgertest.Err) {
			t.Errorf("no ledger: %v", err)
		}
	})
}

// forge signs a certificate with the CA's key without recording it.
func forge(t *testing.T, a *Authority, name string, serial *big.Int) *x509.Certificate {
	t.Helper()
	template := &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-certificate.Backdate), NotAfter: time.Now().Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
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
