// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"math/big"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/kube"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeSecrets serves one Secret as Kubernetes' API server does.
type fakeSecrets struct {
	version   int
	data      map[string][]byte
	immutable bool
	refusals  int    // of the next patches
	onGet     func() // called after each response to GET; may be nil
}

func (f *fakeSecrets) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	current := kubernetesSecret{Data: f.data, Immutable: f.immutable}
	current.Metadata.ResourceVersion = strconv.Itoa(f.version)
	switch {
	case r.URL.Path != "/api/v1/namespaces/shop/secrets/cleat-app":
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write([]byte(`{"message":"not found"}`))
	case r.Header.Get("Authorization") != "Bearer t0ken":
		w.WriteHeader(http.StatusUnauthorized)
	case r.Method == http.MethodGet:
		_ = json.NewEncoder(w).Encode(current)
		if f.onGet != nil {
			f.onGet()
		}
	case f.immutable || f.refusals > 0:
		f.refusals--
		w.WriteHeader(http.StatusUnprocessableEntity)
	case r.Method == http.MethodPatch && r.Header.Get("Content-Type") == "application/merge-patch+json":
		var change kubernetesSecret
		if err := json.NewDecoder(r.Body).Decode(&change); err != nil {
			w.WriteHeader(http.StatusBadRequest)
		} else if change.Metadata.ResourceVersion != current.Metadata.ResourceVersion {
			w.WriteHeader(http.StatusConflict)
		} else if !r.URL.Query().Has("dryRun") {
			f.version, f.data = f.version+1, change.Data
		}
	default:
		w.WriteHeader(http.StatusMethodNotAllowed)
	}
}

func TestCertSecret_ReplacesOnlyWhatIsDue(t *testing.T) {
	f := &fakeSecrets{version: 7}
	account, socket := ctltest.EnterPod(t, f), new(fakeIssuer).open(t)
	issue := func(more ...string) string {
		t.Helper()
		code, stdout, stderr := ctltest.Run(t, append([]string{"cert", "secret", "--socket", socket, "--service-account", account}, more...)...)
		if code != cmdline.ExitOK {
			t.Fatalf("exit code %d: %s", code, stderr)
		}
		return stdout
	}
	if stdout := issue("app=cleat-app"); !strings.Contains(stdout, "shop/cleat-app") || f.version != 8 {
		t.Errorf("an empty Secret: %q, version %d", stdout, f.version)
	}
	for _, name := range []string{"tls.crt", "tls.key", "ca.crt"} {
		if block, _ := pem.Decode(f.data[name]); block == nil {
			t.Errorf("%s is %q", name, f.data[name])
		}
	}
	// The fake's certificates begin in year 1, which no duration reaches.
	issue("app=shop/cleat-app")
	if f.version != 9 {
		t.Errorf("an old certificate was not replaced: version %d", f.version)
	}
	f.onGet = func() { f.version = 20 } // another member is faster
	if stdout := issue("app=cleat-app"); stdout != "" || f.version != 20 {
		t.Errorf("after a conflict: %q, version %d", stdout, f.version)
	}
}

func TestCertSecret_SaysWhatIsWrong(t *testing.T) {
	account, socket := ctltest.EnterPod(t, new(fakeSecrets)), new(fakeIssuer).open(t)
	for _, c := range []struct {
		line []string
		code int
		want string
	}{
		{nil, cmdline.ExitUsage, "USER=SECRET"},
		{[]string{"app"}, cmdline.ExitUsage, `"app" is not USER=SECRET`},
		{[]string{"--ttl", "1h", "app=s"}, cmdline.ExitUsage, "--ttl 1h0m0s must be longer"},
		{[]string{"a=s", "b=shop/s"}, cmdline.ExitUsage, "secret shop/s is named for two users"},
		{[]string{"cn=app=elsewhere"}, cmdline.ExitFailed, "secret shop/elsewhere: 404"},
		{[]string{"app=elsewhere"}, cmdline.ExitFailed, "secret shop/elsewhere: 404 Not Found: not found"},
	} {
		code, _, stderr := ctltest.Run(t, append([]string{"cert", "secret", "--socket", socket, "--service-account", account}, c.line...)...)
		if code != c.code || !strings.Contains(stderr, c.want) {
			t.Errorf("%q: exit code %d, %q; want %d and %q", c.line, code, stderr, c.code, c.want)
		}
	}
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	if code, _, stderr := ctltest.Run(t, "cert", "secret", "--socket", socket, "app=s"); code != cmdline.ExitFailed || !strings.Contains(stderr, "not a pod") {
		t.Errorf("outside a pod: exit code %d, %q", code, stderr)
	}
}

func TestCertificateDue_ByAgeAndUser(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "app"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	template.NotBefore, template.NotAfter = now.AddDate(1, 0, 0), now.AddDate(1, 0, 7)
	der, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	future := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	for name, c := range map[string]struct {
		text []byte
		user string
		age  time.Duration
		want bool
	}{
		"a fresh one":       {text, "app", 2 * time.Hour, false},
		"an old one":        {text, "app", time.Minute, true},
		"a future one":      {future, "app", 2 * time.Hour, true},
		"one of another":    {text, "other", 2 * time.Hour, true},
		"none":              {nil, "app", 2 * time.Hour, true},
		"a damaged one":     {text[:80], "app", 2 * time.Hour, true},
		"other PEM content": {pem.EncodeToMemory(&pem.Block{Type: "X", Bytes: []byte("x")}), "app", 2 * time.Hour, true},
	} {
		if got := certificateDue(c.text, c.user, now.Add(-c.age)); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

// secretCA issues fresh certificates. Its root is its intermediate, too.
type secretCA struct {
	fakeIssuer
	issued           int64
	revoked, unknown bool
	next             []*admin.CACertificate // of a rotation
	issuing          bool                   // next issues
	scheduled        bool                   // the last request was marked so
}

func (o *secretCA) IssueCertificate(_ context.Context, r *admin.IssueCertificateRequest) (*admin.IssueCertificateResponse, error) {
	request, err := x509.ParseCertificateRequest(r.GetCsr())
	if err != nil {
		return nil, err
	}
	o.issued, o.scheduled = o.issued+1, r.GetScheduled()
	leaf := &x509.Certificate{SerialNumber: big.NewInt(o.issued), Subject: request.Subject, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, leaf, o.cert, request.PublicKey, o.key)
	return &admin.IssueCertificateResponse{ChainPem: append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), o.bundle()...), BundlePem: o.bundle()}, err
}

func (o *secretCA) bundle() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: o.cert.Raw})
}

func (o *secretCA) CAStatus(context.Context, *admin.CAStatusRequest) (*admin.CAStatusResponse, error) {
	own := []*admin.CACertificate{{Digest: pemDigests(o.bundle())[0]}}
	if o.issuing {
		return &admin.CAStatusResponse{Roots: own, Intermediates: append(o.next, own...)}, nil
	}
	return &admin.CAStatusResponse{Roots: append(own, o.next...), Intermediates: own}, nil
}

func (o *secretCA) ListCertificates(context.Context, *admin.ListCertificatesRequest) (*admin.ListCertificatesResponse, error) {
	switch {
	case o.unknown:
		return nil, status.Error(codes.NotFound, "no certificate has the serial number")
	case o.revoked:
		return &admin.ListCertificatesResponse{Certificates: []*admin.IssuedCertificate{{}}}, nil
	}
	return new(admin.ListCertificatesResponse), nil
}

func TestCertSecret_ReplacesWhatNoLongerWorks(t *testing.T) {
	next := []*admin.CACertificate{{Digest: "next"}}
	for name, c := range map[string]struct {
		change func(*secretCA, *fakeSecrets)
		issued int64
		fails  string
	}{
		"nothing has changed": {change: func(*secretCA, *fakeSecrets) {}, issued: 1},
		"revoked":             {change: func(o *secretCA, _ *fakeSecrets) { o.revoked = true }, issued: 2},
		"lost in a restore":   {change: func(o *secretCA, _ *fakeSecrets) { o.unknown = true }, issued: 2},
		"a new root":          {change: func(o *secretCA, _ *fakeSecrets) { o.next = next }, issued: 2},
		"a new intermediate":  {change: func(o *secretCA, _ *fakeSecrets) { o.next, o.issuing = next, true }, issued: 2},
		"without its key":     {change: func(_ *secretCA, f *fakeSecrets) { delete(f.data, "tls.key") }, issued: 2},
		"immutable":           {change: func(o *secretCA, f *fakeSecrets) { o.revoked, f.immutable = true, true }, issued: 1, fails: "is immutable"},
	} {
		t.Run(name, func(t *testing.T) {
			f, o := new(fakeSecrets), new(secretCA)
			line := []string{"cert", "secret", "--socket", o.serve(t, o), "--service-account", ctltest.EnterPod(t, f), "app=cleat-app"}
			ctltest.Run(t, line...)
			c.change(o, f)
			code, _, stderr := ctltest.Run(t, line...)
			if o.issued != c.issued || (code == cmdline.ExitOK) != (c.fails == "") || !strings.Contains(stderr, c.fails) {
				t.Errorf("exit code %d, %q, %d certificates, want %d", code, stderr, o.issued, c.issued)
			}
		})
	}
}

// The interval is shorter than the time by which certificates are backdated.
func TestCertSecret_IssuesOneCertificateForAllAttempts(t *testing.T) {
	f, o := &fakeSecrets{refusals: 3}, new(secretCA)
	api, err := kube.NewClient(ctltest.EnterPod(t, f))
	if err != nil {
		t.Fatal(err)
	}
	target := &secretTarget{user: "app", namespace: "shop", name: "cleat-app"}
	command := certSecretCommand()
	command.Action = func(c *cli.Context) error {
		for range 5 {
			err = connect.WithSocket(c, output.AnyFormat, func(ctx context.Context, s *connect.Session) error { return refreshSecret(ctx, api, s, target) })
		}
		return err
	}
	app := &cli.App{Flags: cmdline.GlobalFlags(), Commands: []*cli.Command{command}, Writer: new(strings.Builder)}
	if err := app.RunContext(t.Context(), []string{"cleatctl", "--socket", o.serve(t, o), "secret", "--every", "30m"}); err != nil || o.issued != 1 || f.version != 1 {
		t.Errorf("%v: %d certificates and %d changes of the Secret, want one each", err, o.issued, f.version)
	}
	if o.scheduled {
		t.Error("a certificate for a Secret that refuses changes is marked as scheduled")
	}
	f.data = nil
	if err := app.RunContext(t.Context(), []string{"cleatctl", "--socket", o.serve(t, o), "secret", "--every", "30m"}); err != nil || !o.scheduled {
		t.Errorf("%v, or a certificate for a writable Secret is not marked as scheduled", err)
	}
}

func TestClockIsOutvoted_OnlyByAMajority(t *testing.T) {
	for ahead, want := range map[[2]time.Duration]bool{
		{time.Minute, -time.Minute}: false, {time.Hour, 0}: false, {time.Hour, time.Hour}: true, {-time.Hour, -time.Hour}: true,
	} {
		s := &admin.StatusResponse{Members: []*admin.MemberStatus{{}, {Ahead: durationpb.New(ahead[0])}, {Ahead: durationpb.New(ahead[1])}}}
		if got := clockIsOutvoted(s); got != want {
			t.Errorf("the others are %v ahead: %t", ahead, got)
		}
	}
}

func TestCertSecret_RetriesARefusedWrite(t *testing.T) {
	f, o := new(fakeSecrets), new(secretCA)
	api, err := kube.NewClient(ctltest.EnterPod(t, f))
	if err != nil {
		t.Fatal(err)
	}
	command := certSecretCommand()
	command.Action = func(c *cli.Context) error {
		refresh := func(target *secretTarget) error {
			return connect.WithSocket(c, output.AnyFormat, func(ctx context.Context, s *connect.Session) error { return refreshSecret(ctx, api, s, target) })
		}
		if err := refresh(&secretTarget{user: "app", namespace: "shop", name: "cleat-app"}); err != nil {
			return err
		}
		f.refusals = 2 // the dry run and the write
		later := &secretTarget{user: "app", namespace: "shop", name: "cleat-app"}
		if refresh(later) == nil {
			t.Error("the write was not refused")
		}
		f.onGet = func() { f.version, f.onGet = 10, nil } // an unrelated change causes a conflict
		return errors.Join(refresh(later), refresh(later))
	}
	app := &cli.App{Flags: cmdline.GlobalFlags(), Commands: []*cli.Command{command}, Writer: new(strings.Builder)}
	if err := app.RunContext(t.Context(), []string{"cleatctl", "--socket", o.serve(t, o), "secret", "--every", "30m"}); err != nil || f.version != 11 {
		t.Errorf("%v, and version %d of the Secret, want 11", err, f.version)
	}
}
