// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// in logs in and returns the bundle.
func (c *loginCA) in(t *testing.T, i pki.TokenRequest) *client.Bundle {
	t.Helper()
	b, err := client.Login(t.Context(), c.address, c.token(t, i).Text(), filepath.Join(t.TempDir(), "contexts", "c"))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// greet connects to the client listener and returns the name that it sees.
func (c *loginCA) greet(t *testing.T, config *tls.Config) (string, error) {
	t.Helper()
	l, err := tls.Listen("tcp", "127.0.0.1:0", c.ClientListenerTLS())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	name, failed := make(chan string, 1), make(chan error, 1)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			defer conn.Close()
			err = conn.(*tls.Conn).Handshake()
		}
		if err != nil {
			failed <- err
			return
		}
		name <- conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Subject.CommonName
	}()
	raw, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	if err := tls.Client(raw, config).Handshake(); err != nil {
		raw.Close()
		<-failed
		return "", err
	}
	select {
	case n := <-name:
		return n, nil
	case err := <-failed:
		return "", err
	}
}

func TestClientLogin_GivesACertificateThatListenersAccept(t *testing.T) {
	c := startLogin(t)
	b := c.in(t, pki.TokenRequest{Client: "alice"})
	if got := b.Endpoints(); len(got) != 1 || got[0] != "https://127.0.0.1:2379" {
		t.Errorf("endpoints %q", got)
	}
	if who, err := c.greet(t, b.TLS()); err != nil || who != "alice" {
		t.Errorf("accepted as %q: %v", who, err)
	}
	if info, err := os.Stat(b.Dir()); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	files, err := os.ReadDir(b.Dir())
	if err != nil || len(files) != 3 {
		t.Errorf("files %v, %v", files, err)
	}
	for _, file := range files {
		if info, err := file.Info(); err != nil || info.Mode() != 0o600 {
			t.Errorf("%s: %v, %v", file.Name(), info.Mode(), err)
		}
	}
	if _, err := tls.LoadX509KeyPair(b.Files().Cert, b.Files().Key); err != nil {
		t.Errorf("other tools: %v", err)
	}
}

// A program that loaded its settings before the renewal uses the new certificate.
func TestClientLogin_RenewedBundleNeedsNoRestart(t *testing.T) {
	c := startLogin(t)
	b := c.in(t, pki.TokenRequest{Client: "alice"})
	config, first := b.TLS(), b.Certificate()
	if err := b.Renew(t.Context()); err != nil {
		t.Fatal(err)
	}
	second := b.Certificate()
	if second.SerialNumber.Cmp(first.SerialNumber) == 0 || second.Subject.CommonName != "alice" || string(second.RawSubjectPublicKeyInfo) == string(first.RawSubjectPublicKeyInfo) {
		t.Errorf("renewed: %s, serial %s", second.Subject, second.SerialNumber)
	}
	shown, err := config.GetClientCertificate(nil)
	if err != nil || !shown.Leaf.Equal(second) {
		t.Errorf("presented: %v, %v", shown.Leaf.SerialNumber, err)
	}
	if who, err := c.greet(t, config); err != nil || who != "alice" {
		t.Errorf("accepted as %q: %v", who, err)
	}
}

func TestClientLogin_ErrorsHaveReasons(t *testing.T) {
	c, other, noCA := startLogin(t), startLogin(t), startLogin(t)
	noCA.open(t, "127.0.0.1:0", func(http.Handler) http.Handler { return http.NotFoundHandler() })
	newToken := func() string { return c.token(t, pki.TokenRequest{Client: "alice"}).Text() }
	used := newToken()
	if _, err := client.Login(t.Context(), c.address, used, filepath.Join(t.TempDir(), "c")); err != nil {
		t.Fatal(err)
	}
	for want, with := range map[reason.Reason]struct{ address, token string }{
		reason.TokenUsedUp:          {c.address, used},
		reason.TokenOfOtherKind:     {c.address, c.token(t, pki.TokenRequest{}).Text()},
		reason.LoginTokenMalformed:  {c.address, "hello"},
		reason.ServerOfOtherCluster: {other.address, newToken()},
		reason.NoCAListener:         {noCA.address, newToken()},
		reason.ConnectionRefused:    {testprocess.ClosedAddress(t), newToken()},
	} {
		_, err := client.Login(t.Context(), with.address, with.token, filepath.Join(t.TempDir(), "c"))
		if got := reason.Attached(err); got != want {
			t.Errorf("%v has the reason %q, want %q", err, got, want)
		}
	}
}

func TestClientLogin_RevealsNothingToOtherServers(t *testing.T) {
	c, other := startLogin(t), startLogin(t)
	token := c.token(t, pki.TokenRequest{Client: "alice"}).Text()
	dir := filepath.Join(t.TempDir(), "c")
	var posts atomic.Int32
	listen := func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				posts.Add(1)
			}
			h.ServeHTTP(w, r)
		})
	}
	other.open(t, "127.0.0.1:0", listen)
	if _, err := client.Login(t.Context(), other.address, token, dir); !errors.Is(err, client.ErrCluster) {
		t.Errorf("another cluster: %v, want ErrCluster", err)
	}
	// A server that has the cluster's roots, and a certificate from the cluster, but
	// for a service.
	service := c.issued(t, pki.Server, x509.CertificateRequest{DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}})
	c.shown = &service
	c.open(t, "127.0.0.1:0", listen)
	if _, err := client.Login(t.Context(), c.address, token, dir); !errors.Is(err, client.ErrCluster) || !strings.Contains(err.Error(), "not a member's") {
		t.Errorf("a service: %v, want ErrCluster", err)
	}
	if n := posts.Load(); n != 0 {
		t.Errorf("the client sent %d requests to other servers", n)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the bundle's directory: %v", err)
	}
}

func TestClientLogin_CountsARepeatedRequestOnce(t *testing.T) {
	c := startLogin(t)
	var posts atomic.Int32
	c.open(t, "127.0.0.1:0", func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodPost || posts.Add(1) > 1 {
				h.ServeHTTP(w, r)
				return
			}
			h.ServeHTTP(&lost{header: http.Header{}}, r)
			panic(http.ErrAbortHandler)
		})
	})
	b := c.in(t, pki.TokenRequest{Client: "alice"})
	if who, err := c.greet(t, b.TLS()); err != nil || who != "alice" || posts.Load() != 2 {
		t.Errorf("accepted as %q after %d requests: %v", who, posts.Load(), err)
	}
}

// lost is a response that does not reach the client.
type lost struct{ header http.Header }

func (l *lost) Header() http.Header { return l.header }

func (l *lost) Write(b []byte) (int, error) { return len(b), nil }

func (l *lost) WriteHeader(int) {}

func TestClientRenewal_KeepsAShortLivedBundleValid(t *testing.T) {
	c := startLogin(t)
	b := c.in(t, pki.TokenRequest{Client: "alice", CertTTL: 2 * time.Second})
	config := b.TLS()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	serials := map[string]bool{b.Certificate().SerialNumber.String(): true}
	if err := b.Keep(ctx, func(b *client.Bundle, err error) {
		if err != nil {
			t.Error(err)
		}
		serials[b.Certificate().SerialNumber.String()] = true
		if who, err := c.greet(t, config); err != nil || who != "alice" {
			t.Errorf("accepted as %q: %v", who, err)
		}
		if len(serials) == 4 {
			cancel()
		}
	}); err != nil || len(serials) != 4 {
		t.Errorf("%d certificates, %v", len(serials), err)
	}
}

func TestClientRenewal_UsesAnotherMemberWhenOneIsDown(t *testing.T) {
	c := startLogin(t)
	c.others = []string{"https://127.0.0.2:2379"}
	b := c.in(t, pki.TokenRequest{Client: "alice"})
	first := b.Certificate()
	c.close(t)
	_, port, err := net.SplitHostPort(c.address)
	if err != nil {
		t.Fatal(err)
	}
	c.open(t, net.JoinHostPort("127.0.0.2", port), func(h http.Handler) http.Handler { return h })
	if err := b.Renew(t.Context()); err != nil || b.Certificate().Equal(first) {
		t.Errorf("renewed: %v", err)
	}
}

func TestClientRenewal_FollowsTheReplacementOfAllMachines(t *testing.T) {
	c := startLogin(t)
	b := c.in(t, pki.TokenRequest{Client: "alice"})
	first := b.Certificate()
	for _, c.others = range [][]string{{"https://127.0.0.3:2379"}, {}, {"https://127.0.0.2:2379"}} {
		if err := b.Refresh(t.Context()); err != nil || !slices.Equal(b.Endpoints()[1:], c.others) {
			t.Fatalf("with the other members %v, the endpoints are %v: %v", c.others, b.Endpoints(), err)
		}
	}
	if !b.Certificate().Equal(first) {
		t.Error("a refresh has renewed the certificate")
	}
	c.others = nil
	c.ledger.broken.Store(true)
	if err := b.Refresh(t.Context()); err != nil || len(b.Endpoints()) != 2 {
		t.Fatalf("after a refresh at a member without a quorum, the endpoints are %v: %v", b.Endpoints(), err)
	}
	c.ledger.broken.Store(false)
	c.close(t)
	c.open(t, strings.Replace(c.address, "127.0.0.1", "127.0.0.2", 1), func(h http.Handler) http.Handler { return h })
	if err := b.Renew(t.Context()); err != nil {
		t.Errorf("with the endpoints %v: %v", b.Endpoints(), err)
	}
	stranger := httptest.NewRecorder()
	c.served.Handler.ServeHTTP(stranger, httptest.NewRequest(http.MethodGet, rootsPath, nil))
	if stranger.Code != http.StatusOK || strings.Contains(stranger.Body.String(), "127.0.0.2") {
		t.Errorf("without a certificate: %d, %s", stranger.Code, stranger.Body)
	}
}

// A restored copy of the cluster, or a member that was recovered by mistake, has the same CA.
func TestClientRefresh_IgnoresTheAddressesOfAnotherCluster(t *testing.T) {
	c := startLogin(t)
	c.others = []string{"https://127.0.0.2:2379"}
	b := c.in(t, pki.TokenRequest{Client: "alice"})
	want := b.Endpoints()
	c.close(t)
	c.open(t, c.address, func(http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			writeLoginResponse(w, http.StatusOK, loginResponse{
				Roots: string(c.Bundle()), Cluster: "0000000000000008", Endpoints: []string{"https://127.0.0.3:2379"},
			})
		})
	})
	if err := b.Refresh(t.Context()); err != nil || !slices.Equal(b.Endpoints(), want) {
		t.Errorf("the endpoints are %v, want %v: %v", b.Endpoints(), want, err)
	}
}

// A client trusts a new root when a member of the cluster sends it.
func TestClientRenewal_UpdatesTheRootsInBetween(t *testing.T) {
	c, other := startLogin(t), startLogin(t)
	b, bob := c.in(t, pki.TokenRequest{Client: "alice"}), c.in(t, pki.TokenRequest{Client: "bob"})
	both, before := string(c.Bundle())+string(other.Bundle()), b.Certificate()
	c.close(t)
	c.open(t, c.address, func(http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			writeLoginResponse(w, http.StatusOK, loginResponse{Roots: both})
		})
	})
	if err := b.Refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(b.Files().CACert); err != nil || string(text) != both || !b.Certificate().Equal(before) {
		t.Errorf("roots %q, %v", text, err)
	}
	// Without the old root, only a client that knows both can continue.
	c.close(t)
	other.open(t, c.address, func(h http.Handler) http.Handler { return h })
	if err := b.Refresh(t.Context()); err != nil {
		t.Errorf("with the new root: %v", err)
	}
	if err := bob.Refresh(t.Context()); !errors.Is(err, client.ErrCluster) {
		t.Errorf("without it: %v, want ErrCluster", err)
	}
}

func TestClientRenewal_IsRetriedAfterAFailure(t *testing.T) {
	c := startLogin(t)
	b := c.in(t, pki.TokenRequest{Client: "alice", CertTTL: 30 * time.Second})
	before := b.Certificate()
	c.close(t)
	failing := b.Renew(t.Context())
	if failing == nil || errors.Is(failing, client.ErrExpired) || !b.Certificate().Equal(before) {
		t.Fatalf("no server: %v", failing)
	}
	c.open(t, c.address, func(h http.Handler) http.Handler { return h })
	c.ledger.broken.Store(true)
	var refused *client.Refused
	if err := b.Renew(t.Context()); !errors.As(err, &refused) || refused.Code != http.StatusServiceUnavailable || !b.Certificate().Equal(before) {
		t.Errorf("without a ledger: %v", err)
	}
	c.ledger.broken.Store(false)
	if err := b.Renew(t.Context()); err != nil || b.Certificate().Equal(before) {
		t.Errorf("afterwards: %v", err)
	}
}

var errLoginLedger = errors.New("ledger: no leader")

// loginLedger is a ledger in memory that can fail.
type loginLedger struct {
	*memoryLedger
	broken atomic.Bool // every call fails with errLoginLedger
}

func newLoginLedger() *loginLedger { return &loginLedger{memoryLedger: newLedger()} }

func (l *loginLedger) Get(ctx context.Context, bucket string, key []byte) ([]byte, error) {
	if l.broken.Load() {
		return nil, errLoginLedger
	}
	return l.memoryLedger.Get(ctx, bucket, key)
}

func (l *loginLedger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	if l.broken.Load() {
		return false, errLoginLedger
	}
	return l.memoryLedger.Commit(ctx, ops)
}
