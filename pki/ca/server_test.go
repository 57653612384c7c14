// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/smallstep/certificates/api"
	"github.com/smallstep/certificates/db"
	"go.step.sm/crypto/jose"
	"golang.org/x/crypto/acme"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
)

// memoryLedger is a ledger in memory that counts its commits.
type memoryLedger struct {
	mu      sync.Mutex
	values  map[string][]byte    // bucket, a zero byte and key -> value
	ends    map[string]time.Time // expiry, if there is one
	commits int                  // that changed something
	refuse  error                // the error of the next commit, which then does nothing
}

var _ pki.Ledger = (*memoryLedger)(nil)

func newLedger() *memoryLedger {
	return &memoryLedger{values: map[string][]byte{}, ends: map[string]time.Time{}}
}

func (l *memoryLedger) Get(ctx context.Context, bucket string, key []byte) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Clone(l.values[bucket+"\x00"+string(key)]), ctx.Err()
}

func (l *memoryLedger) List(ctx context.Context, bucket string, prefix []byte) (items []pki.Item, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, at := range slices.Sorted(maps.Keys(l.values)) {
		if key, in := strings.CutPrefix(at, bucket+"\x00"); in && strings.HasPrefix(key, string(prefix)) {
			items = append(items, pki.Item{Key: []byte(key), Value: bytes.Clone(l.values[at])})
		}
	}
	return items, ctx.Err()
}

func (l *memoryLedger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := errors.Join(ctx.Err(), l.refuse); err != nil {
		l.refuse = nil
		return false, err
	}
	for _, op := range ops {
		now, there := l.values[op.Bucket+"\x00"+string(op.Key)]
		if op.If == pki.Absent && there || op.If == pki.Equals && (!there || !bytes.Equal(now, op.Old)) {
			return false, nil
		}
	}
	l.commits++
	for _, op := range ops {
		at := op.Bucket + "\x00" + string(op.Key)
		delete(l.values, at)
		delete(l.ends, at)
		if op.Value != nil {
			l.values[at] = bytes.Clone(op.Value)
		}
		if op.Value != nil && !op.Expires.IsZero() {
			l.ends[at] = op.Expires
		}
	}
	return true, nil
}

func (l *memoryLedger) written() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.commits
}

func (l *memoryLedger) count(t testing.TB, bucket string) int {
	t.Helper()
	items, err := l.List(t.Context(), bucket, nil)
	if err != nil {
		t.Fatal(err)
	}
	return len(items)
}

// served is the CA server of one member.
type served struct {
	*Server
	authority *pki.Authority
	ledger    *memoryLedger
	address   string
	keyFile   string
}

// cluster returns the servers of members that share a ledger. Most tests use the
// first.
func cluster(t testing.TB, n int, p Policy) []served {
	t.Helper()
	ledger := newLedger()
	var servers []served
	key := ""
	for i := range n {
		dir := filepath.Join(t.TempDir(), "pki")
		if i > 0 {
			copyKey(t, key, dir)
		}
		key = filepath.Join(dir, "cluster.key")
		log := slog.New(slog.NewTextHandler(t.Output(), nil))
		a, err := pki.Open(context.Background(), pki.Config{
			Dir: dir, ClusterID: 0xc1ea7, MemberID: uint64(i + 1), Name: "green", Ledger: ledger, Logger: log,
		})
		if err != nil {
			t.Fatal(err)
		}
		d, err := New(Config{Authority: a, Version: "test", Policy: p, Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		challenges(t)
		d.validator.network, d.validator.delays = ownNetwork(respondAddress), []time.Duration{time.Millisecond, time.Millisecond}
		servers = append(servers, served{d, a, ledger, serve(t, d), key})
	}
	return servers
}

func one(t testing.TB) served {
	t.Helper()
	return cluster(t, 1, Policy{})[0]
}

func serve(t testing.TB, d *Server) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- d.Serve(ctx, l) }()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		_ = l.Close()
	})
	return l.Addr().String()
}

// client returns an HTTP client, with a client certificate if pair is not nil.
func (s served) client(t testing.TB, pair *tls.Certificate) *http.Client {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.authority.Bundle())
	config := &tls.Config{RootCAs: roots}
	if pair != nil {
		config.Certificates = []tls.Certificate{*pair}
	}
	transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}
	return &http.Client{Transport: transport}
}

// ask returns the status code and the body.
func (s served) ask(t testing.TB, as *tls.Certificate, path string, body any) (int, string) {
	t.Helper()
	method, reader := http.MethodGet, io.Reader(nil)
	if body != nil {
		raw, err := json.Marshal(body)
		if err != nil {
			t.Fatal(err)
		}
		method, reader = http.MethodPost, bytes.NewReader(raw)
	}
	r, err := http.NewRequestWithContext(t.Context(), method, "https://"+s.address+path, reader)
	if err != nil {
		t.Fatal(err)
	}
	response, err := s.client(t, as).Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, string(text)
}

// must requests a certificate and returns it with its key.
func (s served) must(t testing.TB, as *tls.Certificate, path string, body any, key *ecdsa.PrivateKey) *tls.Certificate {
	t.Helper()
	code, text := s.ask(t, as, path, body)
	var got api.SignResponse
	if code != http.StatusCreated || json.Unmarshal([]byte(text), &got) != nil {
		t.Fatalf("%s: %d %s", path, code, text)
	}
	pair := &tls.Certificate{PrivateKey: key, Leaf: got.CertChainPEM[0].Certificate}
	for _, c := range got.CertChainPEM {
		pair.Certificate = append(pair.Certificate, c.Raw)
	}
	return pair
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func request(t testing.TB, key *ecdsa.PrivateKey, name string, hosts ...string) api.CertificateRequest {
	t.Helper()
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: name}, DNSNames: hosts,
	}, key)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		t.Fatal(err)
	}
	return api.NewCertificateRequest(csr)
}

func (s served) token(t testing.TB, p pki.Profile, name string) string {
	t.Helper()
	token, err := s.authority.CreateOneTimeToken(t.Context(), pki.OneTimeTokenRequest{Profile: p, Name: name, Addresses: []string{s.address}})
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// holder returns a certificate that was issued for a token.
func (s served) holder(t testing.TB, p pki.Profile, name string) *tls.Certificate {
	t.Helper()
	key := newKey(t)
	csr := request(t, key, name)
	if p == pki.Server {
		csr = request(t, key, name, name)
	}
	return s.must(t, nil, "/1.0/sign", api.SignRequest{CsrPEM: csr, OTT: s.token(t, p, name)}, key)
}

func wantRefusal(t testing.TB, what string, code int, text string, wanted int, part string) {
	t.Helper()
	if code != wanted || !strings.Contains(text, part) {
		t.Errorf("%s: got %d %s, want %d with %q", what, code, text, wanted, part)
	}
}

// memberPair returns the member's own certificate.
func memberPair(t testing.TB, s served) *tls.Certificate {
	t.Helper()
	pair, err := s.authority.CAListenerTLS().GetCertificate(nil)
	if err != nil {
		t.Fatal(err)
	}
	return pair
}

// revokeToken creates a token like step ca token --revoke.
func revokeToken(t testing.TB, s served, p pki.Profile, serial string) string {
	t.Helper()
	key, err := s.authority.OneTimeTokenKey(p)
	if err != nil {
		t.Fatal(err)
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, nil)
	if err != nil {
		t.Fatal(err)
	}
	token, err := jose.Signed(signer).Claims(jose.Claims{
		Issuer: string(p), Subject: serial, ID: rand.Text(), Audience: jose.Audience{"https://" + s.address + "/1.0/revoke"},
		Expiry: jose.NewNumericDate(time.Now().Add(time.Minute)),
	}).Serialize()
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// post sends a request without a network, for the fuzz tests.
func (s served) post(path, kind string, body []byte) int {
	r := httptest.NewRequest(http.MethodPost, path, bytes.NewReader(body))
	r.Header.Set("Content-Type", kind)
	r.RemoteAddr = net.JoinHostPort(fmt.Sprintf("10.%d.%d.%d", mathrand.N(256), mathrand.N(256), mathrand.N(256)), "1")
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w.Code
}

// auditEvents returns the audit events of a kind.
func (s served) auditEvents(t testing.TB, kind audit.Kind) []audit.Event {
	t.Helper()
	events, err := s.authority.Events(t.Context(), time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(events, func(e audit.Event) bool { return e.Kind != kind })
}

func TestAuditLog_HasRefusedRequests(t *testing.T) {
	t.Parallel()
	order := func(t *testing.T, s served, ids []acme.AuthzID) {
		_, _ = registered(t, []served{s}).AuthorizeOrder(t.Context(), ids) // other tests check the response
	}
	for name, c := range map[string]struct {
		try  func(*testing.T, served)
		want string
	}{
		"a forged token": {func(t *testing.T, s served) {
			s.ask(t, nil, "/sign", api.SignRequest{CsrPEM: request(t, newKey(t), "alice"), OTT: one(t).token(t, pki.Client, "alice")})
		}, "/sign: "},
		"another's name": {func(t *testing.T, s served) {
			s.ask(t, nil, "/sign", api.SignRequest{CsrPEM: request(t, newKey(t), "bob"), OTT: s.token(t, pki.Client, "alice")})
		}, `for user "alice"`},
		"no token": {func(t *testing.T, s served) {
			s.ask(t, nil, "/sign", api.SignRequest{CsrPEM: request(t, newKey(t), "bob")})
		}, "a one-time token (ott) are needed"},
		"nothing to renew": {func(t *testing.T, s served) { s.ask(t, nil, "/renew", struct{}{}) }, "no client certificate"},
		"another CA's certificate": {func(t *testing.T, s served) {
			if response, err := s.client(t, one(t).holder(t, pki.Client, "alice")).Get("https://" + s.address + "/health"); err == nil {
				_ = response.Body.Close()
				t.Error("the certificate was accepted")
			}
		}, "authority"},
		"ACME is off": {func(t *testing.T, s served) {
			s.SetPolicy(Policy{})
			s.ask(t, nil, "/acme/acme/directory", nil)
		}, "ACME is off"},
		"ACME, signed with another key": {func(t *testing.T, s served) {
			forger := user(t, []served{s}, newKey(t))
			forger.KID = acme.KeyID(mustAccount(t, registered(t, []served{s})).URI)
			_, _ = forger.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2")) // as above
		}, "the signature does not match"},
		"ACME, a name that is not allowed": {func(t *testing.T, s served) { order(t, s, acme.DomainIDs("web.example.org")) }, `does not allow "web.example.org"`},
		"ACME, a name without a server": {func(t *testing.T, s served) {
			challenges(t) // no responses are set
			c := registered(t, []served{s})
			o, err := c.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2"))
			if err != nil {
				t.Fatal(err)
			}
			az, err := c.GetAuthorization(t.Context(), o.AuthzURLs[0])
			if err != nil {
				t.Fatal(err)
			}
			_, _ = c.Accept(t.Context(), az.Challenges[0]) // as above
		}, "127.0.0.2: "},
	} {
		t.Run(name, func(t *testing.T) {
			s := cluster(t, 1, local(t))[0]
			c.try(t, s)
			events := s.auditEvents(t, audit.Refuse)
			if len(events) != 1 || events[0].Listener != "ca" || !strings.HasPrefix(events[0].Remote, "127.0.0.1:") || !strings.Contains(events[0].Detail, c.want) {
				t.Errorf("the audit has %+v, want %q", events, c.want)
			}
		})
	}
}

func TestAuditLog_HasRevocationsByACMEOnce(t *testing.T) {
	t.Parallel()
	s := cluster(t, 1, local(t))
	c := registered(t, s)
	chain, err := obtain(t, c, acme.IPIDs("127.0.0.2"))
	if err != nil {
		t.Fatal(err)
	}
	if err := c.RevokeCert(t.Context(), nil, chain[0], acme.CRLReasonKeyCompromise); err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		t.Fatal(err)
	}
	// The interface checks this before, but two concurrent requests can both pass.
	if err := s[0].embedded.GetDatabase().Revoke(&db.RevokedCertificateInfo{Serial: leaf.SerialNumber.String()}); !errors.Is(err, db.ErrAlreadyExists) {
		t.Errorf("revoked again: %v", err)
	}
	events := s[0].auditEvents(t, audit.Revoke)
	if len(events) != 1 || events[0].Serial != leaf.SerialNumber.String() || events[0].By != "acme" {
		t.Errorf("the audit log has %+v", events)
	}
}
