// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	smallstep "github.com/smallstep/certificates/acme"
	"go.step.sm/crypto/jose"
	"golang.org/x/crypto/acme"

	"github.com/cleatd/cleat/pki"
)

// local is a policy that allows addresses of this machine.
func local(t testing.TB) Policy {
	t.Helper()
	names, err := ParseNames([]string{"127.0.0.0/8", "*.example.internal"})
	if err != nil {
		t.Fatal(err)
	}
	return Policy{Names: names, Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}
}

// responder answers the http-01 challenges of this process.
type responder struct {
	mu        sync.Mutex
	responses map[string]string // under mu: path -> response
	asked     atomic.Int32
}

var (
	respond        sync.Once
	responds       = &responder{responses: map[string]string{}}
	respondAddress string // with the port
)

// challenges returns the only responder: smallstep's http-01 port is a global
// variable.
func challenges(t testing.TB) *responder {
	t.Helper()
	respond.Do(func() {
		l, err := net.Listen("tcp", "127.0.0.2:0") // 127.0.0.1 is every member's address
		if err != nil {
			t.Fatal(err)
		}
		server := &httptest.Server{Listener: l, Config: &http.Server{Handler: responds}}
		server.Start()
		respondAddress = server.Listener.Addr().String()
		smallstep.InsecurePortHTTP01 = server.Listener.Addr().(*net.TCPAddr).Port
	})
	return responds
}

func (r *responder) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	r.asked.Add(1)
	r.mu.Lock()
	defer r.mu.Unlock()
	_, _ = w.Write([]byte(r.responses[q.URL.Path])) // the validator is gone
}

func (r *responder) set(path, response string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.responses[path] = response
}

// user returns an ACME client whose connections use the members in turn.
func user(t testing.TB, servers []served, key *ecdsa.PrivateKey) *acme.Client {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(servers[0].authority.Bundle())
	var turn atomic.Int32
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "localhost"}, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", servers[int(turn.Add(1))%len(servers)].address)
		},
	}
	return &acme.Client{
		Key: key, DirectoryURL: "https://localhost/acme/acme/directory", HTTPClient: &http.Client{Transport: transport},
		RetryBackoff: func(n int, _ *http.Request, response *http.Response) time.Duration {
			if n > 3 || response != nil && response.StatusCode != http.StatusBadRequest {
				return -1
			}
			return time.Millisecond
		},
	}
}

func registered(t testing.TB, servers []served) *acme.Client {
	t.Helper()
	c := user(t, servers, newKey(t))
	if _, err := c.Register(t.Context(), new(acme.Account), acme.AcceptTOS); err != nil {
		t.Fatal(err)
	}
	return c
}

// obtain completes an order.
func obtain(t testing.TB, c *acme.Client, ids []acme.AuthzID) ([][]byte, error) {
	t.Helper()
	return obtainFor(t, c, ids, newKey(t))
}

func obtainFor(t testing.TB, c *acme.Client, ids []acme.AuthzID, key *ecdsa.PrivateKey) ([][]byte, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // the client has no timeout of its own
	defer cancel()
	order, err := c.AuthorizeOrder(ctx, ids)
	if err != nil {
		return nil, err
	}
	for _, url := range order.AuthzURLs {
		if err := prove(ctx, t, c, url); err != nil {
			return nil, err
		}
	}
	order, err = c.WaitOrder(ctx, order.URI)
	if err != nil {
		return nil, err
	}
	template := &x509.CertificateRequest{}
	for _, id := range ids {
		if ip := net.ParseIP(id.Value); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		}
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	if err != nil {
		return nil, err
	}
	chain, _, err := c.CreateOrderCert(ctx, order.FinalizeURL, csr, true)
	return chain, err
}

func prove(ctx context.Context, t testing.TB, c *acme.Client, url string) error {
	az, err := c.GetAuthorization(ctx, url)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(az.Challenges, func(ch *acme.Challenge) bool { return ch.Type == "http-01" })
	if at < 0 || len(az.Challenges) != 1 {
		return fmt.Errorf("offered %v", az.Challenges)
	}
	response, err := c.HTTP01ChallengeResponse(az.Challenges[at].Token)
	if err != nil {
		return err
	}
	challenges(t).set(c.HTTP01ChallengePath(az.Challenges[at].Token), response)
	if _, err := c.Accept(ctx, az.Challenges[at]); err != nil {
		return err
	}
	_, err = c.WaitAuthorization(ctx, url)
	return err
}

func TestACME_ServesAClientThatChangesMembers(t *testing.T) {
	servers := cluster(t, 3, local(t))
	c := registered(t, servers)
	chain, err := obtain(t, c, acme.IPIDs("127.0.0.2"))
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		t.Fatal(err)
	}
	if len(chain) != 2 || leaf.VerifyHostname("127.0.0.2") != nil || !slices.Equal(leaf.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}) {
		t.Errorf("%d certificates, %v %v", len(chain), leaf.IPAddresses, leaf.ExtKeyUsage)
	}
	if life := leaf.NotAfter.Sub(leaf.NotBefore); life > pki.DefaultClientTTL+time.Hour {
		t.Errorf("lifetime %v", life)
	}
	err = c.RevokeCert(t.Context(), nil, chain[0], acme.CRLReasonRemoveFromCRL)
	if problem := problemOf(t, err); problem.ProblemType != "urn:ietf:params:acme:error:badRevocationReason" || !strings.Contains(problem.Detail, "1 (key-compromise)") {
		t.Errorf("revoke with removeFromCRL: %+v", problem)
	}
	if err := c.RevokeCert(t.Context(), nil, chain[0], acme.CRLReasonKeyCompromise); err != nil {
		t.Errorf("revoke: %v", err)
	}
	if err := c.RevokeCert(t.Context(), nil, chain[0], acme.CRLReasonKeyCompromise); err != nil && !strings.Contains(err.Error(), "alreadyRevoked") {
		t.Errorf("revoke again: %v", err)
	}
	if n := servers[0].ledger.count(t, "pki/revoked_x509_certs"); n != 1 {
		t.Errorf("%d revocations are recorded", n)
	}
	stranger := registered(t, servers)
	if err := stranger.RevokeCert(t.Context(), nil, chain[0], acme.CRLReasonUnspecified); err == nil {
		t.Error("another account revoked it")
	}
}

func TestACMEOrders_OfOneAccountCanBeConcurrent(t *testing.T) {
	servers := cluster(t, 3, local(t))
	c := registered(t, servers)
	var all sync.WaitGroup
	for range 12 {
		all.Go(func() {
			if _, err := obtain(t, c, acme.IPIDs("127.0.0.2")); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if n := servers[0].ledger.count(t, certificatesBucket); n != 12 {
		t.Errorf("%d certificates for 12 orders", n)
	}
}

// Without notAfter, smallstep adds the default lifetime to notBefore.
func TestACMEOrders_CannotEndAfterTheYear9999(t *testing.T) {
	c := registered(t, cluster(t, 1, local(t)))
	last := time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC)
	_, err := c.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2"), acme.WithOrderNotBefore(last))
	if problem := problemOf(t, err); problem.ProblemType != "urn:ietf:params:acme:error:malformed" || !strings.Contains(problem.Detail, " 10000-") {
		t.Errorf("%+v", problem)
	}
}

func TestACME_StoresNothingWithoutAnExpiry(t *testing.T) {
	p := local(t)
	s := cluster(t, 1, p)
	if _, err := obtain(t, registered(t, s), acme.IPIDs("127.0.0.2")); err != nil {
		t.Fatal(err)
	}
	alice := s[0].holder(t, pki.Client, "alice")
	s[0].must(t, alice, "/renew", struct{}{}, alice.PrivateKey.(*ecdsa.PrivateKey))
	s[0].ledger.mu.Lock()
	defer s[0].ledger.mu.Unlock()
	seen := map[string]bool{}
	for at := range s[0].ledger.values {
		bucket, _, _ := strings.Cut(at, "\x00")
		seen[bucket] = true
		if s[0].ledger.ends[at].IsZero() && bucket != "pki/ca" {
			t.Errorf("%q has no expiry", at)
		}
	}
	for _, bucket := range []string{ordersBucket, accountOrdersBucket, accountsBucket, certificatesBucket, noncesBucket, "pki/used_ott", "pki/x509_certs", "pki/x509_certs_data"} {
		if !seen[bucket] {
			t.Errorf("nothing was written to %s, so the test does not cover it", bucket)
		}
	}
}

func problemOf(t testing.TB, err error) *acme.Error {
	t.Helper()
	var problem *acme.Error
	if !errors.As(err, &problem) {
		t.Fatalf("got %v, want a problem document", err)
	}
	return problem
}

func TestACME_IsOffWithoutAllowedNames(t *testing.T) {
	s := one(t)
	before := s.ledger.written()
	_, err := user(t, []served{s}, newKey(t)).Register(t.Context(), new(acme.Account), acme.AcceptTOS)
	if problem := problemOf(t, err); problem.StatusCode != http.StatusForbidden || !strings.Contains(problem.Detail, "acme-names is empty") {
		t.Errorf("got %+v", problem)
	}
	if after := s.ledger.written(); after != before {
		t.Error("the ledger was written")
	}
	s.SetPolicy(local(t))
	registered(t, []served{s})
}

func TestACME_WritesNothingForUnsignedRequests(t *testing.T) {
	s := cluster(t, 1, local(t))
	c := registered(t, s)
	forger := user(t, s, newKey(t))
	forger.KID = acme.KeyID(mustAccount(t, c).URI)
	before := s[0].ledger.written()
	if _, err := forger.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2")); err == nil || !strings.Contains(err.Error(), "signature") {
		t.Errorf("got %v", err)
	}
	if after := s[0].ledger.written(); after != before {
		t.Errorf("a forged request wrote %d times", after-before)
	}
}

func mustAccount(t testing.TB, c *acme.Client) *acme.Account {
	t.Helper()
	account, err := c.GetReg(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	return account
}

func FuzzACME(f *testing.F) {
	s := cluster(f, 1, local(f))[0]
	f.Add([]byte(`{"protected":"e30","payload":"","signature":""}`), "new-account")
	f.Add([]byte(`{"protected":"eyJhbGciOiJFUzI1NiIsImtpZCI6IngifQ","payload":"e30","signature":"AAAA"}`), "new-order")
	f.Add([]byte(`e30.e30.e30`), "revoke-cert")
	before := s.ledger.written()
	f.Fuzz(func(t *testing.T, body []byte, to string) {
		if strings.ContainsAny(to, "?#% \x00\r\n") {
			return
		}
		path := "/acme/acme/" + to
		if _, err := http.NewRequest(http.MethodPost, path, nil); err != nil {
			return
		}
		if code := s.post(path, "application/jose+json", body); code >= 500 && code != http.StatusNotImplemented {
			t.Errorf("%s: %d", path, code)
		}
		if s.ledger.written() != before {
			t.Errorf("%s: %q wrote", path, body)
		}
	})
}

// FuzzACMEPayload signs its requests, as anybody with an account can.
func FuzzACMEPayload(f *testing.F) {
	servers := cluster(f, 1, local(f))
	s, c := servers[0], registered(f, servers)
	order, err := c.AuthorizeOrder(f.Context(), acme.IPIDs("127.0.0.2"))
	if err != nil {
		f.Fatal(err)
	}
	account := path.Base(mustAccount(f, c).URI)
	f.Add([]byte(`{"identifiers":[{"type":"ip","value":"127.0.0.2"}],"notAfter":"2026-01-01T00:00:00Z"}`), "new-order")
	f.Add([]byte(`{"identifiers":[{"type":"ip","value":"127.0.0.2"}],"notAfter":"2026-01-01T00:00:00+24:00"}`), "new-order")
	f.Add([]byte(`{"csr":"MAA"}`), "order/"+path.Base(order.URI)+"/finalize")
	f.Add([]byte(`{"contact":["mailto:a@example.org"],"status":"valid"}`), "account/"+account)
	f.Add([]byte(`{"certificate":"MAA","reason":1}`), "revoke-cert")
	f.Add([]byte("no JSON"), "revoke-cert")
	f.Add(fmt.Appendf(nil, `{"certificate":%q}`, base64.RawURLEncoding.EncodeToString(memberPair(f, s).Leaf.Raw)), "revoke-cert")
	f.Add([]byte(nil), "authz/"+path.Base(order.AuthzURLs[0]))
	f.Fuzz(func(t *testing.T, payload []byte, to string) {
		if strings.ContainsAny(to, "?#% \x00\r\n") {
			return
		}
		at := "/acme/acme/" + to
		if _, err := http.NewRequest(http.MethodPost, at, nil); err != nil {
			return
		}
		nonce, err := s.acmeDatabase().CreateNonce(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		options := new(jose.SignerOptions).WithHeader("kid", "https://example.com/acme/acme/account/"+account).
			WithHeader("nonce", nonce).WithHeader("url", "https://example.com"+at)
		signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: c.Key}, options)
		if err != nil {
			t.Fatal(err)
		}
		signed, err := signer.Sign(payload)
		if err != nil {
			t.Fatal(err)
		}
		text, err := signed.CompactSerialize()
		if err != nil {
			t.Fatal(err)
		}
		part := strings.Split(text, ".") // an empty payload is valid
		body := fmt.Appendf(nil, `{"protected":%q,"payload":%q,"signature":%q}`, part[0], part[1], part[2])
		if code := s.post(at, "application/jose+json", body); code >= 500 && code != http.StatusNotImplemented {
			t.Errorf("%s: %d for %q", at, code, payload)
		}
	})
}
