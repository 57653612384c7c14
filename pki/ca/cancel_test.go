// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/smallstep/certificates/api"
	"golang.org/x/crypto/acme"

	"github.com/cleatd/cleat/pki"
)

// losingLedger loses its quorum at the first commit of a certificate after armed is set.
type losingLedger struct {
	*memoryLedger
	armed   atomic.Bool
	waiting func()
	failed  error
}

func (l *losingLedger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	if l.armed.Load() {
		for _, op := range ops {
			if op.Bucket == "pki/x509_certs" || op.Bucket == "pki/revoked_x509_certs" {
				l.waiting()
				<-ctx.Done()
				l.armed.Store(false)
				l.failed = ctx.Err()
				return false, ctx.Err()
			}
		}
	}
	return l.memoryLedger.Commit(ctx, ops)
}

func TestClose_CancelsRequestsThatWaitForAQuorum(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T, served) func(context.Context){
		"renew": func(t *testing.T, s served) func(context.Context) {
			c := s.client(t, s.holder(t, pki.Client, "alice"))
			return func(context.Context) { _, _ = c.Post("https://"+s.address+"/renew", "application/json", nil) }
		},
		"ACME revocation": func(t *testing.T, s served) func(context.Context) {
			c := registered(t, []served{s})
			chain, err := obtain(t, c, acme.IPIDs("127.0.0.2"))
			if err != nil {
				t.Fatal(err)
			}
			return func(ctx context.Context) { _ = c.RevokeCert(ctx, nil, chain[0], acme.CRLReasonUnspecified) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			ledger := &losingLedger{memoryLedger: newLedger()}
			a, err := pki.Open(ctx, pki.Config{Dir: filepath.Join(t.TempDir(), "pki"), ClusterID: 1, MemberID: 1, Name: "green", Ledger: ledger})
			if err != nil {
				t.Fatal(err)
			}
			d, err := New(Config{Authority: a, Policy: local(t)})
			if err != nil {
				t.Fatal(err)
			}
			challenges(t)
			d.validator.network = ownNetwork(respondAddress)
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			done := make(chan error, 1)
			go func() { done <- d.Serve(ctx, l) }()
			send := prepare(t, served{d, a, ledger.memoryLedger, l.Addr().String(), ""})
			ledger.waiting = func() { d.Close(); stop() }
			ledger.armed.Store(true)
			sent := make(chan struct{})
			go func() { send(ctx); stop(); close(sent) }()
			<-ctx.Done()
			<-sent
			<-done
			if !errors.Is(ledger.failed, context.Canceled) {
				t.Errorf("the commit failed with %v, want a cancellation", ledger.failed)
			}
		})
	}
}

// leaderlessLedger has no quorum while lost is set. A commit then takes effect, but only
// after its caller has given up.
type leaderlessLedger struct {
	*memoryLedger
	lost bool
}

func (l *leaderlessLedger) Get(ctx context.Context, bucket string, key []byte) ([]byte, error) {
	if l.lost {
		<-ctx.Done()
	}
	return l.memoryLedger.Get(ctx, bucket, key)
}

func (l *leaderlessLedger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	if l.lost {
		<-ctx.Done()
	}
	done, err := l.memoryLedger.Commit(context.WithoutCancel(ctx), ops)
	return done, errors.Join(err, ctx.Err())
}

func TestServer_FailsWithoutAQuorumAndKeepsTheToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ledger := &leaderlessLedger{memoryLedger: newLedger()}
		a, err := pki.Open(t.Context(), pki.Config{Dir: filepath.Join(t.TempDir(), "pki"), ClusterID: 1, MemberID: 1, Name: "green", Ledger: ledger})
		if err != nil {
			t.Fatal(err)
		}
		d, err := New(Config{Authority: a})
		if err != nil {
			t.Fatal(err)
		}
		s := served{Server: d, authority: a, address: "localhost"}
		sign, err := json.Marshal(api.SignRequest{CsrPEM: request(t, newKey(t), "alice"), OTT: s.token(t, pki.Client, "alice")})
		if err != nil {
			t.Fatal(err)
		}
		want := func(code int, method, path string, body []byte) {
			t.Helper()
			w := httptest.NewRecorder()
			d.ServeHTTP(w, httptest.NewRequest(method, path, bytes.NewReader(body)))
			if w.Code != code {
				t.Errorf("%s: %d %s, want %d", path, w.Code, w.Body, code)
			}
		}

		ledger.lost = true
		want(http.StatusServiceUnavailable, http.MethodGet, "/health", nil)
		want(http.StatusServiceUnavailable, http.MethodPost, "/sign", sign)
		ledger.lost = false
		want(http.StatusOK, http.MethodGet, "/health", nil)
		want(http.StatusCreated, http.MethodPost, "/sign", sign)
	})
}
