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
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki"
)

// loginCA is a CA with a server for the login API.
type loginCA struct {
	*pki.Authority
	ledger  *loginLedger
	address string
	served  *http.Server
	shown   *tls.Certificate // by the next server; nil: the member's own
	others  []string         // endpoints of other members
}

func startLogin(t *testing.T) *loginCA {
	t.Helper()
	c := &loginCA{ledger: newLoginLedger()}
	var err error
	c.Authority, err = pki.Open(context.Background(), pki.Config{
		Dir: filepath.Join(t.TempDir(), "pki"), ClusterID: 7, MemberID: 1, Name: "green", Ledger: c.ledger,
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	c.open(t, "127.0.0.1:0", func(h http.Handler) http.Handler { return h })
	return c
}

// open serves the API at the address, through the handler that around returns.
func (c *loginCA) open(t *testing.T, address string, around func(http.Handler) http.Handler) {
	t.Helper()
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	endpoints := func() []string { return append([]string{"https://127.0.0.1:2379"}, c.others...) }
	c.served = &http.Server{Handler: around(NewLogin(c.Authority, endpoints, logger)), ErrorLog: slog.NewLogLogger(logger.Handler(), slog.LevelInfo)}
	config := c.CAListenerTLS()
	config.VerifyConnection = nil // the handler must check the certificate, too
	if c.shown != nil {
		config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.shown, nil }
	}
	l, err := tls.Listen("tcp", address, config)
	if err != nil {
		t.Fatal(err)
	}
	c.address = l.Addr().String()
	served, ended := c.served, make(chan struct{})
	go func() { _ = served.Serve(l); close(ended) }() // ends when the server is closed
	t.Cleanup(func() { _ = served.Close(); <-ended })
}

func (c *loginCA) close(t *testing.T) {
	t.Helper()
	if err := c.served.Close(); err != nil {
		t.Fatal(err)
	}
}

func (c *loginCA) token(t *testing.T, i pki.TokenRequest) pki.Token {
	t.Helper()
	token, _, err := c.CreateToken(t.Context(), i)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func signingRequest(t *testing.T, name string) (csr []byte, key *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	csr, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key)
	if err != nil {
		t.Fatal(err)
	}
	return csr, key
}

// issued returns a recorded certificate with its key.
func (c *loginCA) issued(t *testing.T, p pki.Profile, template x509.CertificateRequest) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &template, key)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		t.Fatal(err)
	}
	chain, err := c.Issue(t.Context(), csr, p, 0)
	if err != nil {
		t.Fatal(err)
	}
	pair := tls.Certificate{PrivateKey: key, Leaf: chain[0]}
	for _, each := range chain {
		pair.Certificate = append(pair.Certificate, each.Raw)
	}
	return pair
}

// post sends a request with these client certificates.
func (c *loginCA) post(t *testing.T, path, kind string, body io.Reader, as ...tls.Certificate) (int, loginResponse) {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true, Certificates: as}
	transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+c.address+path, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", kind)
	response, err := transport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var a loginResponse
	if err := json.NewDecoder(response.Body).Decode(&a); err != nil && response.Header.Get("Content-Type") == "application/json" {
		t.Fatal(err)
	}
	return response.StatusCode, a
}

func asJSON(t *testing.T, q loginRequest) io.Reader {
	t.Helper()
	text, err := json.Marshal(q)
	if err != nil {
		t.Fatal(err)
	}
	return bytes.NewReader(text)
}

func TestLoginAPI_ErrorsHaveStatusAndText(t *testing.T) {
	c, other := startLogin(t), startLogin(t)
	csr, _ := signingRequest(t, "")
	bob, _ := signingRequest(t, "bob")
	alice, used := c.token(t, pki.TokenRequest{Client: "alice"}), c.token(t, pki.TokenRequest{Client: "alice"})
	machine, revoked := c.token(t, pki.TokenRequest{}), c.token(t, pki.TokenRequest{Client: "alice"})
	strange := other.token(t, pki.TokenRequest{Client: "alice"})
	if _, err := c.RevokeToken(t.Context(), revoked.ID()); err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	if code, a := c.post(t, loginPath, "application/json", asJSON(t, loginRequest{used.Text(), csr, now})); code != http.StatusOK || a.Chain == "" || a.Roots != string(c.Bundle()) || len(a.Endpoints) != 1 {
		t.Fatalf("%d: %+v", code, a)
	}
	second, _ := signingRequest(t, "")
	for name, test := range map[string]struct {
		q    loginRequest
		code int
		want string
	}{
		"used up":            {loginRequest{used.Text(), second, now}, http.StatusForbidden, "used up"},
		"revoked":            {loginRequest{revoked.Text(), csr, now}, http.StatusForbidden, "revoked"},
		"a join token":       {loginRequest{machine.Text(), csr, now}, http.StatusForbidden, "for something else"},
		"of another cluster": {loginRequest{strange.Text(), csr, now}, http.StatusForbidden, "not for this cluster"},
		"a truncated token":  {loginRequest{alice.Text()[:60], csr, now}, http.StatusBadRequest, "cut off"},
		"unknown":            {loginRequest{alice.Text()[:51] + strings.Repeat("A", 43), csr, now}, http.StatusForbidden, "unknown"},
		"for another name":   {loginRequest{alice.Text(), bob, now}, http.StatusBadRequest, `"bob"`},
		"without a request":  {loginRequest{alice.Text(), nil, now}, http.StatusBadRequest, "certificate request"},
		"a wrong clock":      {loginRequest{alice.Text(), csr, now.Add(time.Hour)}, http.StatusConflict, "set the clocks"},
	} {
		code, a := c.post(t, loginPath, "application/json", asJSON(t, test.q))
		if code != test.code || !strings.Contains(a.Error, test.want) || a.Chain != "" || a.Roots != "" {
			t.Errorf("%s: %d %+v, want %d with %q", name, code, a, test.code, test.want)
		}
		if secret := test.q.Token[min(len(test.q.Token), 52):]; len(secret) > 8 && strings.Contains(a.Error, secret[:8]) {
			t.Errorf("%s: the secret is in %q", name, a.Error)
		}
	}
	c.ledger.broken.Store(true)
	if code, a := c.post(t, loginPath, "application/json", asJSON(t, loginRequest{alice.Text(), csr, now})); code != http.StatusServiceUnavailable {
		t.Errorf("without a ledger: %d %+v", code, a)
	}
	c.ledger.broken.Store(false)
	if code, a := c.post(t, loginPath, "application/json", asJSON(t, loginRequest{alice.Text(), csr, now})); code != http.StatusOK {
		t.Errorf("the refused requests used up the token: %d %+v", code, a)
	}
}

func TestLoginAPI_RefusesMalformedRequests(t *testing.T) {
	c := startLogin(t)
	for name, test := range map[string]struct {
		path, kind, body string
		code             int
	}{
		"an HTML form":      {renewPath, "application/x-www-form-urlencoded", "csr=x", http.StatusUnsupportedMediaType},
		"plain text":        {renewPath, "text/plain", "{}", http.StatusUnsupportedMediaType},
		"no type":           {loginPath, "", "{}", http.StatusUnsupportedMediaType},
		"invalid JSON":      {loginPath, "application/json", "cleat", http.StatusBadRequest},
		"a large request":   {loginPath, "application/json", `{"token":"` + strings.Repeat("x", maxLoginBytes) + `"}`, http.StatusRequestEntityTooLarge},
		"no certificate":    {renewPath, "application/json", "{}", http.StatusUnauthorized},
		"an unknown path":   {"/cleat/v1/root", "application/json", "{}", http.StatusNotFound},
		"POST of the roots": {rootsPath, "application/json", "{}", http.StatusMethodNotAllowed},
		"the root path":     {"/", "application/json", "{}", http.StatusNotFound},
	} {
		if code, a := c.post(t, test.path, test.kind, strings.NewReader(test.body)); code != test.code {
			t.Errorf("%s: %d %+v, want %d", name, code, a, test.code)
		}
	}
}

func TestLoginAPI_RenewsOnlyTheCertificateOfTheHandshake(t *testing.T) {
	c, other := startLogin(t), startLogin(t)
	alice := c.issued(t, pki.Client, x509.CertificateRequest{Subject: pkix.Name{CommonName: "alice"}})
	service := c.issued(t, pki.Server, x509.CertificateRequest{DNSNames: []string{"db.example.org"}})
	strange := other.issued(t, pki.Client, x509.CertificateRequest{Subject: pkix.Name{CommonName: "alice"}})
	csr, _ := signingRequest(t, "")
	bob, _ := signingRequest(t, "bob")
	for name, test := range map[string]struct {
		as   tls.Certificate
		csr  []byte
		code int
		want string
	}{
		"alice's":              {alice, csr, http.StatusOK, ""},
		"another user's name":  {alice, bob, http.StatusBadRequest, `"bob"`},
		"a server certificate": {service, csr, http.StatusForbidden, "is not a client certificate"},
		"of another cluster":   {strange, csr, http.StatusForbidden, "unknown authority"},
	} {
		code, a := c.post(t, renewPath, "application/json", asJSON(t, loginRequest{CSR: test.csr}), test.as)
		if code != test.code || !strings.Contains(a.Error, test.want) || (a.Chain != "") != (code == http.StatusOK) {
			t.Errorf("%s: %d %+v, want %d with %q", name, code, a, test.code, test.want)
		}
	}
}

func FuzzLogin(f *testing.F) {
	f.Add([]byte(`{"token":"cleat1.a.b","csr":"AAAA","time":"2026-01-01T00:00:00Z"}`))
	f.Add([]byte(`{"csr":null}`))
	f.Add([]byte(`[`))
	a, err := pki.Open(f.Context(), pki.Config{Dir: filepath.Join(f.TempDir(), "pki"), ClusterID: 7, MemberID: 1, Name: "green",
		Ledger: newLoginLedger()})
	if err != nil {
		f.Fatal(err)
	}
	h := NewLogin(a, nil, nil)
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, path := range []string{loginPath, renewPath} {
			r := httptest.NewRequest(http.MethodPost, path, bytes.NewReader(body))
			r.Header.Set("Content-Type", "application/json")
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			if w.Code < 400 || w.Code >= 500 {
				t.Error(fmt.Sprint(path, " answers ", w.Code, " ", w.Body))
			}
		}
	})
}
