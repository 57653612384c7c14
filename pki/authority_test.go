// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// testConfig is the configuration of a single member; tests change what they test.
func testConfig(t testing.TB) Config {
	t.Helper()
	return Config{
		Dir:       filepath.Join(t.TempDir(), "pki"),
		ClusterID: 0xc1ea7,
		MemberID:  0x1,
		Name:      "green",
		Ledger:    ledgertest.New(),
		Logger:    slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
}

func open(t testing.TB, c Config) *Authority {
	t.Helper()
	a, err := Open(context.Background(), c)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func request(t testing.TB, key any, template x509.CertificateRequest) *x509.CertificateRequest {
	t.Helper()
	der, err := x509.CreateCertificateRequest(rand.Reader, &template, key)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err != nil {
		t.Fatal(err)
	}
	return csr
}

func named(name string) x509.CertificateRequest {
	return x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}
}

// issue returns a certificate with its key for a client.
func issue(t testing.TB, a *Authority, p Profile, template x509.CertificateRequest) tls.Certificate {
	t.Helper()
	key := newKey(t)
	chain, err := a.Issue(context.Background(), request(t, key, template), p, 0)
	if err != nil {
		t.Fatal(err)
	}
	return newIdentity(key, chain).certificate
}

func leafOf(a *Authority) *x509.Certificate { return a.own.identity.Load().certificate.Leaf }

func TestCA_IsCreatedByTheFirstStart(t *testing.T) {
	c := testConfig(t)
	c.Hosts = []string{"10.1.2.3", "green.example.org", "green", "[fe80::1]"}
	a := open(t, c)

	root, middle, leaf := a.ca().root, a.ca().intermediate, leafOf(a)
	if !root.IsCA || root.MaxPathLen != -1 || root.MaxPathLenZero {
		t.Errorf("root: path length %d, want none", root.MaxPathLen)
	}
	if !middle.IsCA || middle.MaxPathLen != 0 || !middle.MaxPathLenZero {
		t.Errorf("intermediate: path length %d, want 0", middle.MaxPathLen)
	}
	for _, ca := range []*x509.Certificate{root, middle} {
		if years := time.Until(ca.NotAfter).Hours() / 24 / 365; years < 9.99 || years > 10.01 {
			t.Errorf("%s is valid for %.2f years, want 10", ca.Subject, years)
		}
	}
	if leaf.IsCA || leaf.PublicKey.(*ecdsa.PublicKey).Curve != elliptic.P256() {
		t.Error("the member's certificate must be a P-256 leaf")
	}
	if want := "spiffe://00000000000c1ea7/member/0000000000000001"; len(leaf.URIs) != 1 || leaf.URIs[0].String() != want {
		t.Errorf("URIs %v, want %s", leaf.URIs, want)
	}
	for _, host := range []string{"green", "localhost", "127.0.0.1", "::1", "10.1.2.3", "green.example.org", "fe80::1"} {
		if err := leaf.VerifyHostname(host); err != nil {
			t.Error(err)
		}
	}
	if err := a.trust.verify(leaf, x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth); err != nil {
		t.Error(err)
	}
	if left := time.Until(leaf.NotAfter); left < DefaultMemberTTL-time.Minute || left > DefaultMemberTTL+time.Second {
		t.Errorf("the member's certificate has %v left, want %v", left, DefaultMemberTTL)
	}
}

func TestCA_IsValidWhateverTheClockShowedAtTheFirstStart(t *testing.T) {
	now := time.Now()
	for _, shown := range []time.Time{now.Add(8 * time.Hour), now.AddDate(20, 0, 0), now.AddDate(-25, 0, 0)} {
		c := testConfig(t)
		synctest.Test(t, func(t *testing.T) {
			pass(time.Until(shown))
			open(t, c)
		})
		a := open(t, c)
		options := x509.VerifyOptions{Roots: certificate.Pool(a.ca().root), Intermediates: a.ca().intermediatePool}
		if _, err := leafOf(a).Verify(options); err != nil {
			t.Errorf("first start at %v: %v", shown, err)
		}
	}
}

func TestCA_IsReplacedByARotationAfterItHasExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1)
		pass(time.Until(f.members[0].ca().root.NotAfter) + time.Hour)
		f.members[0] = open(t, f.configs[0])
		f.run()
		pass(time.Hour)
		if err := f.members[0].Rotate(t.Context(), RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		pass(2 * time.Minute)
		if s := f.caStatus(); s.Rotation != nil {
			t.Fatalf("the rotation waits: %q", s.Rotation.Blockers())
		}
		f.accepted("afterwards", nil)
	})
}

func TestOpen_MakesFilesReadableByTheOwnerOnly(t *testing.T) {
	c := testConfig(t)
	open(t, c)
	want := map[string]os.FileMode{".": 0o700 | os.ModeDir, clusterkey.File: 0o600, identityFile: 0o600, caFile: 0o600}
	entries, err := os.ReadDir(c.Dir)
	if err != nil {
		t.Fatal(err)
	}
	if len(entries) != 3 {
		t.Errorf("left in the directory: %v, want the cluster key, the CA and the identity", entries)
	}
	for name, mode := range want {
		info, err := os.Stat(filepath.Join(c.Dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode() != mode {
			t.Errorf("%s has mode %v, want %v", name, info.Mode(), mode)
		}
	}
}

func TestOpen_KeepsEverythingOnASecondStart(t *testing.T) {
	c := testConfig(t)
	first := open(t, c)
	calls := c.Ledger.(*ledgertest.Memory).Calls
	second := open(t, c)
	if !leafOf(second).Equal(leafOf(first)) || !second.ca().root.Equal(first.ca().root) {
		t.Error("the second start made new certificates")
	}
	if n := c.Ledger.(*ledgertest.Memory).Calls - calls; n != 1 {
		t.Errorf("the second start called the ledger %d times, want once", n)
	}
}

// An interruption is a failing call after which nothing more is done. Whichever call
// fails, before or after it took effect, the next start continues.
func TestOpen_ContinuesAFirstStartThatWasInterrupted(t *testing.T) {
	for _, after := range []bool{false, true} {
		for at := 1; ; at++ {
			c := testConfig(t)
			l := c.Ledger.(*ledgertest.Memory)
			l.FailAt, l.FailAfter = at, after
			_, err := Open(t.Context(), c)
			if err == nil {
				if at < 4 {
					t.Fatalf("the first start made only %d calls to the ledger", at-1)
				}
				break
			}
			if !errors.Is(err, ledgertest.Err) {
				t.Fatalf("call %d: %v", at, err)
			}
			a := open(t, c)
			if n := l.Count(t, ledger.CABucket); n != 1 {
				t.Errorf("call %d: %d CAs in the ledger", at, n)
			}
			if err := a.own.check(leafOf(a)); err != nil {
				t.Errorf("call %d: %v", at, err)
			}
		}
	}
}

func TestOpen_ContinuesAFirstStartThatWasInterruptedDuringAWrite(t *testing.T) {
	for _, name := range []string{clusterkey.File, caFile, identityFile} {
		t.Run(name+" cannot be written", func(t *testing.T) {
			c := testConfig(t)
			obstacle := filepath.Join(c.Dir, name+".tmp")
			if err := os.MkdirAll(obstacle, 0o700); err != nil {
				t.Fatal(err)
			}
			if _, err := Open(t.Context(), c); err == nil {
				t.Fatal("opened although a file could not be written")
			}
			if err := os.Remove(obstacle); err != nil {
				t.Fatal(err)
			}
			open(t, c)
		})
		t.Run(name+" was half written", func(t *testing.T) {
			c := testConfig(t)
			if err := os.MkdirAll(c.Dir, 0o700); err != nil {
				t.Fatal(err)
			}
			half := filepath.Join(c.Dir, name+".tmp")
			if err := os.WriteFile(half, []byte("-----BEGIN CLEAT CLUS"), 0o644); err != nil {
				t.Fatal(err)
			}
			open(t, c)
			if _, err := os.Stat(half); !os.IsNotExist(err) {
				t.Errorf("%s is still there (%v)", half, err)
			}
		})
	}
}

func TestOpen_RefusesNamesThatNoCertificateCanContain(t *testing.T) {
	cases := []struct {
		name   string
		change func(*Config)
		want   error
	}{
		{"a host with a space", func(c *Config) { c.Hosts = []string{"no host"} }, ErrName},
		{"no name", func(c *Config) { c.Name = "" }, ErrName},
		{"a TTL below a second", func(c *Config) { c.MemberTTL = time.Millisecond }, ErrTTL},
		{"a client TTL beyond the limit", func(c *Config) { c.ClientTTL = 100 * profile.MaxTTL }, ErrTTL},
	}
	for _, test := range cases {
		t.Run(test.name, func(t *testing.T) {
			c := testConfig(t)
			test.change(&c)
			if _, err := Open(t.Context(), c); !errors.Is(err, test.want) {
				t.Errorf("got %v, want %v", err, test.want)
			}
		})
	}
}

func TestMetrics_HaveExpiriesAndCounts(t *testing.T) {
	c := testConfig(t)
	c.Registerer = prometheus.NewRegistry()
	a := open(t, c)
	issue(t, a, Client, named("alice"))
	for _, cert := range a.Certificates() {
		if got := value(t, a.metrics.expiry.WithLabelValues(cert.Kind)); got != float64(cert.NotAfter.Unix()) {
			t.Errorf("%s expires at %v, metric says %v", cert.Kind, cert.NotAfter.Unix(), got)
		}
	}
	for profile, want := range map[string]float64{"peer": 1, "client": 1, "server": 0} {
		if got := value(t, a.metrics.issued.WithLabelValues(profile)); got != want {
			t.Errorf("issued %v %s certificates, want %v", got, profile, want)
		}
	}
	families, err := c.Registerer.(*prometheus.Registry).Gather()
	if err != nil || len(families) != 5 {
		t.Errorf("registered %d metrics, want 5 (%v)", len(families), err)
	}
}

// value reads a gauge or a counter.
func value(t testing.TB, m prometheus.Metric) float64 {
	t.Helper()
	var out dto.Metric
	if err := m.Write(&out); err != nil {
		t.Fatal(err)
	}
	return out.GetGauge().GetValue() + out.GetCounter().GetValue()
}

func TestOpenOffline_NeedsNoLedger(t *testing.T) {
	for name, off := range map[string]time.Duration{"its certificate is good": time.Minute, "its certificate has expired": 365 * 24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := testConfig(t)
				l := c.Ledger.(*ledgertest.Memory)
				first := open(t, c)
				pass(off)
				l.Fail(ledgertest.Err)
				calls := l.Calls
				c.Offline = true
				second := open(t, c)
				if l.Calls != calls {
					t.Errorf("the ledger was called %d times", l.Calls-calls)
				}
				if err := second.own.check(leafOf(second)); err != nil {
					t.Error(err)
				}
				if !second.ca().root.Equal(first.ca().root) {
					t.Error("the CA has changed")
				}
				serial := []byte(leafOf(second).SerialNumber.String())
				run(t, second)
				pass(10 * time.Second)
				l.Fail(nil)
				pass(maxRetry)
				if raw, err := l.Get(t.Context(), stepdb.CertificatesBucket, serial); raw == nil || err != nil {
					t.Errorf("the certificate is not recorded (%v)", err)
				}
				if n := l.Count(t, stepdb.DataBucket); n != l.Count(t, stepdb.CertificatesBucket) {
					t.Errorf("%d certificates are recorded with their data", n)
				}
			})
		})
	}
}

func TestOpenOffline_ReadsTheLedgerWithoutACopyOfTheCA(t *testing.T) {
	c := testConfig(t)
	first := open(t, c)
	if err := os.Remove(filepath.Join(c.Dir, caFile)); err != nil {
		t.Fatal(err)
	}
	c.Offline = true
	if second := open(t, c); !second.ca().root.Equal(first.ca().root) {
		t.Error("the CA has changed")
	}
	if _, err := os.Stat(filepath.Join(c.Dir, caFile)); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(filepath.Join(c.Dir, caFile), []byte(`{"format":9}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), c); !errors.Is(err, ErrFormat) {
		t.Errorf("%v, want ErrFormat", err)
	}
	if err := os.WriteFile(filepath.Join(c.Dir, caFile), []byte("nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), c); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), caFile+" is corrupt") {
		t.Errorf("%v, want ErrFormat and the file", err)
	}
}
