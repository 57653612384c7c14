// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/smallstep/certificates/authority/provisioner"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// run starts Run and stops it with the test. It must be called in a synctest bubble,
// where a month passes at once.
func run(t *testing.T, a *Authority) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// journal is a log that can be read while it is written.
type journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(b)
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.String()
}

// pass lets time pass, and waits until everything that this causes is done.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestRenewal_HappensBetween50And80PercentOfTheLife(t *testing.T) {
	for _, life := range []time.Duration{2 * time.Second, 3 * time.Second, time.Hour, DefaultMemberTTL} {
		t.Run(life.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := testConfig(t)
				c.MemberTTL = life
				a := open(t, c)
				run(t, a)
				for range 20 {
					before := leafOf(a)
					issued, whole := issuedAt(before), before.NotAfter.Sub(issuedAt(before))
					pass(time.Until(issued.Add(whole/2 - time.Millisecond)))
					if !leafOf(a).Equal(before) {
						t.Fatal("renewed before half of its life")
					}
					pass(time.Until(issued.Add(whole*8/10 + time.Millisecond)))
					if leafOf(a).Equal(before) {
						t.Fatal("not renewed at 80 % of its life")
					}
					if err := a.own.check(leafOf(a)); err != nil {
						t.Fatal(err)
					}
				}
				if n := value(t, a.metrics.renewals.WithLabelValues("ok")); n < 20 {
					t.Errorf("counted %v renewals, want 20 or more", n)
				}
			})
		})
	}
}

// During a hundred renewals of a certificate that lives for two seconds every
// handshake succeeds, and the first connection stays open.
func TestRenewal_DropsNoConnectionAndFailsNoHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.Logger = slog.New(slog.DiscardHandler)
		c.MemberTTL = 2 * time.Second
		a := open(t, c)
		alice := issue(t, a, Client, named("alice"))
		run(t, a)
		first := dialPipe(t, a, &alice)
		defer first.Close()
		for value(t, a.metrics.renewals.WithLabelValues("ok")) < 100 {
			pass(250 * time.Millisecond)
			ping(t, first)
			next := dialPipe(t, a, &alice)
			ping(t, next)
			_ = next.Close() // its server ends with it
		}
	})
}

// dialPipe connects a client to the client listener, where a server echoes.
func dialPipe(t *testing.T, a *Authority, pair *tls.Certificate) *tls.Conn {
	t.Helper()
	left, right := net.Pipe()
	server, client := tls.Server(left, a.ClientListenerTLS()), tls.Client(right, clientConfig(a, pair))
	go func() {
		defer left.Close()
		_, _ = io.Copy(server, server) // until the client closes; ping reports a server that fails
	}()
	return client
}

func ping(t *testing.T, c *tls.Conn) {
	t.Helper()
	if _, err := c.Write([]byte("ping")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
		t.Fatal(err)
	}
}

func TestRenewal_TimesAreSpread(t *testing.T) {
	now := time.Now()
	leaf := &x509.Certificate{NotBefore: now.Add(-certificate.Backdate), NotAfter: now.Add(100 * time.Hour)}
	early, late := now.Add(100*time.Hour), now
	for range 1000 {
		at := renewalTime(leaf)
		if at.Before(now.Add(50*time.Hour)) || at.After(now.Add(80*time.Hour)) {
			t.Fatalf("renewal after %v of 100 hours", at.Sub(now))
		}
		if at.Before(early) {
			early = at
		}
		if at.After(late) {
			late = at
		}
	}
	if late.Sub(early) < 25*time.Hour {
		t.Errorf("1000 renewals lie within %v, want them spread over 30 hours", late.Sub(early))
	}
}

func TestRenewal_IsRetriedWithGrowingDelaysEvenAfterExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.MemberTTL = 10 * 24 * time.Hour
		l := c.Ledger.(*ledgertest.Memory)
		var logged journal
		c.Logger = slog.New(slog.NewTextHandler(&logged, nil))
		a := open(t, c)
		before := leafOf(a)
		l.Fail(ledgertest.Err)
		if err := os.RemoveAll(c.Dir); err != nil { // now it cannot renew without the ledger either
			t.Fatal(err)
		}
		run(t, a)
		pass(time.Until(before.NotAfter))
		failed := value(t, a.metrics.renewals.WithLabelValues("failed"))
		// One attempt every ten minutes is 288 in a fifth of 10 days, and 720 in
		// half of them; the jitter can add some.
		if failed < 260 || failed > 1100 {
			t.Errorf("%v attempts until the end, want one every ten minutes or so", failed)
		}
		if strings.Contains(logged.String(), "level=ERROR") || !strings.Contains(logged.String(), "level=WARN") {
			t.Error("a failure while there is time left must be a warning")
		}
		pass(24 * time.Hour)
		if !strings.Contains(logged.String(), "level=ERROR") {
			t.Error("a failure past the end must be an error")
		}
		l.Fail(nil)
		if err := os.Mkdir(c.Dir, 0o700); err != nil {
			t.Fatal(err)
		}
		pass(2 * certificate.RenewalDelays(DefaultMemberTTL).Max)
		if leafOf(a).Equal(before) {
			t.Error("not renewed when the ledger came back")
		}
		if err := a.own.check(leafOf(a)); err != nil {
			t.Error(err)
		}
	})
}

func TestRenewal_NeedsNoQuorumAndIsRecordedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.MemberTTL = time.Hour
		l := c.Ledger.(*ledgertest.Memory)
		a := open(t, c)
		l.Fail(ledgertest.Err)
		run(t, a)
		for range 50 {
			pass(5 * time.Minute)
			if err := a.own.check(leafOf(a)); err != nil {
				t.Fatal(err)
			}
		}
		l.Fail(nil)
		pass(maxRetry)
		serial := leafOf(a).SerialNumber.String()
		for _, bucket := range []string{stepdb.CertificatesBucket, stepdb.DataBucket} {
			if raw, err := l.Get(t.Context(), bucket, []byte(serial)); raw == nil || err != nil {
				t.Errorf("%s: the certificate is not recorded (%v)", bucket, err)
			}
		}
	})
}

func TestRenewal_HappensAtTheStartIfItIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		first := open(t, c)
		pass(DefaultMemberTTL * 9 / 10)
		second := open(t, c)
		if !leafOf(second).Equal(leafOf(first)) {
			t.Fatal("a valid certificate was not kept")
		}
		run(t, second)
		synctest.Wait()
		if leafOf(second).Equal(leafOf(first)) {
			t.Error("a certificate at 90 % of its life was not renewed at once")
		}
	})
}

func TestRenewal_ReplacesACertificateThatExpiredWhileTheMemberWasOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.MemberTTL = 2 * time.Second
		first := open(t, c)
		pass(365 * 24 * time.Hour)
		if got := RefusalReason(first.own.check(leafOf(first))); got != ReasonExpired {
			t.Fatalf("the certificate is not expired: %q", got)
		}
		second := open(t, c)
		if err := second.own.check(leafOf(second)); err != nil {
			t.Error(err)
		}
		if n := c.Ledger.(*ledgertest.Memory).Count(t, stepdb.CertificatesBucket); n != 2 {
			t.Errorf("%d certificates recorded, want 2", n)
		}
	})
}

// hungLedger stops answering at some moment, as without a majority.
type hungLedger struct {
	*ledgertest.Memory
	hangs atomic.Bool
}

func (l *hungLedger) Commit(ctx context.Context, ops []Op) (bool, error) {
	if l.hangs.Load() {
		<-ctx.Done()
		return false, ctx.Err()
	}
	return l.Memory.Commit(ctx, ops)
}

// A call to the ledger may take longer than a short certificate lives.
func TestRenewal_DoesNotWaitForTheLedgerPastTheExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.MemberTTL = 6 * time.Second
		l := &hungLedger{Memory: c.Ledger.(*ledgertest.Memory)}
		c.Ledger = l
		a := open(t, c)
		run(t, a)
		l.hangs.Store(true)
		for range 600 {
			pass(100 * time.Millisecond)
			if err := a.own.check(leafOf(a)); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Each synctest bubble begins in the year 2000, so a second one sets the clock back.
func TestRenewal_ReplacesACertificateFromTheFutureWithoutAQuorum(t *testing.T) {
	c := testConfig(t)
	var future *identity
	synctest.Test(t, func(t *testing.T) {
		open(t, c)
		pass(365 * 24 * time.Hour)
		future = open(t, c).own.identity.Load()
	})
	synctest.Test(t, func(t *testing.T) {
		a := open(t, c)
		run(t, a)
		synctest.Wait()
		c.Ledger.(*ledgertest.Memory).Fail(ledgertest.Err)
		a.own.use(future)
		pass(maxTimer)
		if err := a.own.check(leafOf(a)); err != nil {
			t.Error(err)
		}
	})
}

func TestRenewal_NeverOutlivesTheCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		a := open(t, c)
		pass(time.Until(a.ca().intermediate.NotAfter) - 48*time.Hour)
		if err := a.own.renew(t.Context()); err != nil {
			t.Fatal(err)
		}
		if leafOf(a).NotAfter.After(a.ca().intermediate.NotAfter) {
			t.Error("the member's certificate outlives the CA")
		}
	})
}

func TestMemberCertificate_IsReplacedAtTheStartIfItIsNotValid(t *testing.T) {
	expire := func(t *testing.T, c Config, a *Authority) {
		key := newKey(t)
		s := a.own.subject()
		options := profileProvisioner{Peer}.options(s, time.Now().Add(-time.Hour), time.Now().Add(-time.Minute))
		chain, err := signingAuthority(t, a).SignWithContext(t.Context(), request(t, key, named(s.Name)), provisioner.SignOptions{}, options...)
		if err != nil {
			t.Fatal(err)
		}
		if err := a.own.save(key, chain); err != nil {
			t.Fatal(err)
		}
	}
	overwrite := func(text string) func(*testing.T, Config, *Authority) {
		return func(t *testing.T, c Config, _ *Authority) {
			if err := os.WriteFile(filepath.Join(c.Dir, identityFile), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	cases := []struct {
		name   string
		before func(*testing.T, Config, *Authority)
		change func(*Config)
		why    string
	}{
		{"it expired while the member was off", expire, nil, "expired at"},
		{"it is damaged", overwrite("-----BEGIN CERTIFICATE-----"), nil, "because="},
		{"it is empty", overwrite(""), nil, "because="},
		{"the advertised host has changed", nil, func(c *Config) { c.Hosts = []string{"10.9.9.9"} }, "10.9.9.9"},
		{"the name has changed", nil, func(c *Config) { c.Name = "blue" }, "blue"},
		{"the member has another id", nil, func(c *Config) { c.MemberID = 2 }, "0000000000000002"},
		{"the cluster has another id", nil, func(c *Config) { c.ClusterID = 2 }, "0000000000000002"},
	}
	for _, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			c := testConfig(t)
			var logged bytes.Buffer
			c.Logger = slog.New(slog.NewTextHandler(&logged, nil))
			first := open(t, c)
			if test.before != nil {
				test.before(t, c, first)
			}
			if test.change != nil {
				test.change(&c)
			}
			logged.Reset()
			second := open(t, c)
			if leafOf(second).Equal(leafOf(first)) {
				t.Error("the old certificate is still in use")
			}
			if err := second.own.check(leafOf(second)); err != nil {
				t.Error(err)
			}
			if !second.ca().root.Equal(first.ca().root) {
				t.Error("the CA has changed")
			}
			if !strings.Contains(logged.String(), test.why) {
				t.Errorf("log does not say why (%q):\n%s", test.why, logged.String())
			}
		})
	}
}

func TestReload_UsesTheFileIfItIsValid(t *testing.T) {
	c := testConfig(t)
	a, other := open(t, c), open(t, c)
	if err := other.own.renew(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := a.Reload(); err != nil {
		t.Fatal(err)
	}
	if !leafOf(a).Equal(leafOf(other)) {
		t.Error("the new certificate is not in use")
	}
	stranger := open(t, testConfig(t))
	text, err := os.ReadFile(stranger.own.path())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(a.own.path(), text, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := a.Reload(); RefusalReason(err) != ReasonUnknownAuthority || !strings.Contains(err.Error(), a.own.path()) {
		t.Errorf("got %v, want a refusal that names the file", err)
	}
	if !leafOf(a).Equal(leafOf(other)) {
		t.Error("a bad file changed the certificate")
	}
}
