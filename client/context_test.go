// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
)

// bundle writes a context's bundle for a user, with a CA of its own.
func bundle(t *testing.T, context, name string) (*Bundle, authority) {
	t.Helper()
	dir, err := ContextDir(context)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	ca := newAuthority(t)
	cert, key := ca.issue(t, name)
	a := bundleInfo{Format: infoFormat, Door: "127.0.0.1:2381", Endpoints: []string{"https://127.0.0.1:2379"}}
	if err := (&Bundle{dir: dir}).write(a, encode("CERTIFICATE", ca.cert.Raw), append(key, cert...)); err != nil {
		t.Fatal(err)
	}
	b, err := Load(context)
	if err != nil {
		t.Fatal(err)
	}
	return b, ca
}

func TestContexts_AreListedSelectedAndRemoved(t *testing.T) {
	home := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", home)
	if names, err := Contexts(); err != nil || len(names) != 0 {
		t.Errorf("%q, %v", names, err)
	}
	if _, err := Load(""); !errors.Is(err, ErrNoContext) {
		t.Errorf("current context without contexts: %v", err)
	}
	b, _ := bundle(t, "prod", "alice")
	lab, _ := bundle(t, "lab", "bob")
	if err := UseContext("prod"); err != nil {
		t.Fatal(err)
	}
	if err := UseContext("none"); !errors.Is(err, ErrNoContext) {
		t.Errorf("select an unknown context: %v", err)
	}
	if names, err := Contexts(); err != nil || !slices.Equal(names, []string{"lab", "prod"}) {
		t.Errorf("%q, %v", names, err)
	}
	for name, want := range map[string]*Bundle{"": b, "prod": b, "lab": lab, lab.Dir(): lab} {
		if got, err := Load(name); err != nil || got.Dir() != want.Dir() || !got.Certificate().Equal(want.Certificate()) {
			t.Errorf("%q: %v, %v", name, got, err)
		}
	}
	if err := ForgetContext("lab"); err != nil {
		t.Fatal(err)
	}
	if current, err := CurrentContext(); err != nil || current != "prod" {
		t.Errorf("current is %q, %v", current, err)
	}
	if err := ForgetContext("prod"); err != nil {
		t.Fatal(err)
	}
	if current, err := CurrentContext(); err != nil || current != "" {
		t.Errorf("current is %q, %v", current, err)
	}
	if left, err := filepath.Glob(filepath.Join(home, "cleat", "*", "*")); err != nil || len(left) != 0 {
		t.Errorf("left: %q, %v", left, err)
	}
	// A loaded bundle stays usable after its files were removed.
	if b.Certificate().Subject.CommonName != "alice" || len(b.Endpoints()) != 0 {
		t.Errorf("%v, %q", b.Certificate().Subject, b.Endpoints())
	}
}

func TestContextName_MustBeAPortableDirectoryName(t *testing.T) {
	for _, name := range []string{"..", ".", ".x", "a b", "a:b", "-x", "a\x00", strings.Repeat("x", 65)} {
		if _, err := ContextDir(name); !errors.Is(err, ErrContextName) {
			t.Errorf("%q: %v, want ErrContextName", name, err)
		}
		if _, err := Load(name); !errors.Is(err, ErrContextName) {
			t.Errorf("load %q: %v, want ErrContextName", name, err)
		}
	}
	if _, err := ContextDir("10.0.0.1"); err != nil {
		t.Error(err)
	}
}

func TestBundle_ErrorNamesTheCorruptFile(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for file, content := range map[string]string{identityFile: "", rootsFile: "nothing", infoFile: `{"format":2}`} {
		b, _ := bundle(t, "prod", "alice")
		if err := os.WriteFile(filepath.Join(b.Dir(), file), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Load("prod"); !errors.Is(err, ErrBundle) || !strings.Contains(err.Error(), b.Dir()) {
			t.Errorf("%s: %v, want ErrBundle", file, err)
		}
	}
}

func TestBundleEndpoints_FollowTheCluster(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	b, _ := bundle(t, "prod", "alice")
	if err := b.SetEndpoints([]string{"https://10.0.0.2:2379", "https://10.0.0.3:2379"}); err != nil {
		t.Fatal(err)
	}
	moved := []string{"https://10.0.0.2:2379", "https://10.0.0.3:2379"}
	if err := b.SetEndpoints(nil); err != nil || !slices.Equal(b.Endpoints(), moved) {
		t.Errorf("%q, %v", b.Endpoints(), err)
	}
	about, err := b.info()
	if err != nil || about.Door != "127.0.0.1:2381" {
		t.Fatalf("%+v, %v", about, err)
	}
	about.Fixed = true
	text, err := about.encode()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(b.Dir(), infoFile), text, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := b.SetEndpoints([]string{"https://10.0.0.4:2379"}); err != nil || !slices.Equal(b.Endpoints(), moved) {
		t.Errorf("the user's endpoints were replaced: %q, %v", b.Endpoints(), err)
	}
}

// A certificate is renewed after 50 to 80 % of its lifetime. The time is fixed for
// one certificate and differs between certificates.
func TestBundleRenewal_TimesAreSpread(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	moments := map[float64]bool{}
	for range 20 {
		b, _ := bundle(t, "prod", "alice")
		leaf := b.Certificate()
		issued, life := b.lifetime(leaf)
		share := float64(b.RenewAt().Sub(issued)) / float64(life)
		if share < 0.5 || share > 0.8 || !b.RenewAt().Equal(b.RenewAt()) {
			t.Errorf("renewal at %.2f of the lifetime", share)
		}
		moments[share] = true
	}
	if len(moments) < 10 {
		t.Errorf("%d different times for 20 certificates", len(moments))
	}
}

func TestBundleRenewal_PrecedesTheExpiryIfTheClockWasAhead(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	b, _ := bundle(t, "prod", "alice")
	leaf := b.Certificate()
	about, err := b.info()
	if err != nil {
		t.Fatal(err)
	}
	about.Serial, about.Issued = leaf.SerialNumber.String(), leaf.NotAfter.Add(time.Hour)
	text, _ := json.Marshal(about)
	if err := os.WriteFile(filepath.Join(b.Dir(), infoFile), text, 0o600); err != nil {
		t.Fatal(err)
	}
	if !b.RenewAt().Before(leaf.NotAfter) {
		t.Errorf("renewal at %v, expiry at %v", b.RenewAt(), leaf.NotAfter)
	}
}

func TestBundleRenewal_IsRetriedWithGrowingDelays(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	b, _ := bundle(t, "prod", "alice")
	var r Renewer
	first := r.renewAt(b)
	var delays []time.Duration
	for range 12 {
		before := time.Now()
		r.record(b, errors.New("nobody is there"))
		delays = append(delays, r.failed[b.dir].delay)
		if again := r.renewAt(b).Sub(before); again < r.failed[b.dir].delay/2 {
			t.Errorf("next attempt in %v after a delay of %v", again, r.failed[b.dir].delay)
		}
	}
	if !slices.IsSorted(delays) || delays[0] < 10*time.Millisecond || delays[len(delays)-1] > maxRetry || delays[3] <= delays[0] {
		t.Errorf("delays %v", delays)
	}
	r.record(b, nil)
	if !r.renewAt(b).Equal(first) {
		t.Errorf("due at %v, want %v", r.renewAt(b), first)
	}
}

func TestBundle_AddressesOfOtherMembers(t *testing.T) {
	a := bundleInfo{Door: "[fd00::1]:77", Endpoints: []string{"https://[fd00::1]:2379", "https://b:2379", "https://c:1", "nothing"}}
	if got := strings.Join(a.caAddresses(), " "); got != "[fd00::1]:77 b:77 c:77" {
		t.Errorf("CA addresses %s", got)
	}
	a.Door = "retired:77"
	if got := strings.Join(a.caAddresses(), " "); got != "[fd00::1]:77 b:77 c:77 retired:77" {
		t.Errorf("after the machine of the login has left: CA addresses %s", got)
	}
	for _, c := range []struct{ advertised, caAddress, want string }{
		{"https://127.0.0.1:2379", "127.0.0.1:2381", "https://127.0.0.1:2379"},
		{"https://127.0.0.1:2379", "db:2381", "https://db:2379"},
		{"https://[::1]:2379 https://b:1", "db:2381", "https://b:1"},
		{"https://lb:1 https://b:1 https://lb:1", "lb:2381", "https://lb:1 https://b:1"},
		{"https://[::]:2379", "127.0.0.1:2381", "https://127.0.0.1:2379"},
		{"", "[fd00::1]:2381", "https://[fd00::1]:2379"},
	} {
		if got := strings.Join(reachableEndpoints(strings.Fields(c.advertised), c.caAddress), " "); got != c.want {
			t.Errorf("%q from %s: %s, want %s", c.advertised, c.caAddress, got, c.want)
		}
	}
}

func TestMemberTLS_RefusesServersThatAreNotMembers(t *testing.T) {
	ca := newAuthority(t)
	text, _ := ca.issue(t, "server")
	chain, err := certificate.ParsePEM(text)
	if err != nil {
		t.Fatal(err)
	}
	for name, roots := range map[string]*x509.CertPool{"no member": certificate.Pool(ca.cert), "no root": certificate.Pool(newAuthority(t).cert)} {
		if err := verifyMember(chain, roots); !errors.Is(err, ErrCluster) {
			t.Errorf("%s: %v, want ErrCluster", name, err)
		}
	}
	if err := verifyMember(nil, certificate.Pool(ca.cert)); !errors.Is(err, ErrCluster) {
		t.Errorf("no certificate: %v", err)
	}
}

func TestLoginToken_IdentifiesTheCluster(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	b, ca := bundle(t, "prod", "alice")
	digest := sha256.Sum256(ca.cert.Raw)
	text := "cleat1." + base64.RawURLEncoding.EncodeToString(digest[:]) + "." + base64.RawURLEncoding.EncodeToString(make([]byte, 32))
	if same, err := b.Of(text + "\n"); err != nil || !same {
		t.Errorf("token of the same cluster: %v, %v", same, err)
	}
	other := "cleat1." + strings.Repeat("A", 43) + "." + strings.Repeat("A", 43)
	if same, err := b.Of(other); err != nil || same {
		t.Errorf("token of another cluster: %v, %v", same, err)
	}
	if _, err := b.Of(text[:80]); !errors.Is(err, ErrToken) {
		t.Errorf("truncated token: %v, want ErrToken", err)
	}
}

func FuzzRootDigest(f *testing.F) {
	f.Add("cleat1." + strings.Repeat("A", 43) + "." + strings.Repeat("A", 43))
	f.Add("cleat1..")
	f.Add("")
	f.Fuzz(func(t *testing.T, text string) {
		digest, err := parseToken(text)
		if err != nil && !errors.Is(err, ErrToken) {
			t.Error(err)
		}
		if want := "cleat1." + base64.RawURLEncoding.EncodeToString(digest[:]) + "."; err == nil && !strings.HasPrefix(text, want) {
			t.Errorf("%q is read as %q", text, want)
		}
	})
}
