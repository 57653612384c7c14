// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/testca"
)

// fakeCertAdmin implements the part of a member's Admin service for
// certificates.
type fakeCertAdmin struct {
	fakeIssuer
	certificates []*admin.IssuedCertificate
	listed       *admin.ListCertificatesRequest
	revoked      *admin.RevokeCertificateRequest
	events       []*admin.AuditEvent
	audited      *admin.AuditRequest
	fault        error
}

func (r *fakeCertAdmin) ListCertificates(_ context.Context, q *admin.ListCertificatesRequest) (*admin.ListCertificatesResponse, error) {
	r.listed = q
	return &admin.ListCertificatesResponse{Certificates: r.certificates}, r.fault
}

func (r *fakeCertAdmin) RevokeCertificate(_ context.Context, q *admin.RevokeCertificateRequest) (*admin.RevokeCertificateResponse, error) {
	r.revoked = q
	return &admin.RevokeCertificateResponse{Certificates: r.certificates}, r.fault
}

func (r *fakeCertAdmin) RevocationList(_ context.Context, q *admin.RevocationListRequest) (*admin.RevocationListResponse, error) {
	return &admin.RevocationListResponse{Der: []byte("list of " + q.GetIssuer())}, r.fault
}

func (r *fakeCertAdmin) Audit(q *admin.AuditRequest, out grpc.ServerStreamingServer[admin.AuditResponse]) error {
	r.audited = q
	for _, e := range r.events {
		if err := out.Send(&admin.AuditResponse{Events: []*admin.AuditEvent{e}}); err != nil {
			return err
		}
	}
	return r.fault
}

func TestCertList_AndRevoke(t *testing.T) {
	then, past := timestamppb.New(time.Date(2100, 1, 2, 3, 4, 5, 0, time.UTC)), timestamppb.New(time.Unix(0, 0))
	r := &fakeCertAdmin{certificates: []*admin.IssuedCertificate{
		{Serial: "12", Name: "alice", Profile: "client", NotBefore: past, NotAfter: then},
		{Serial: "13", Name: "member/a2", Profile: "peer", Member: 0xa2, NotBefore: past, NotAfter: past},
		{Serial: "14", Name: "bob", Profile: "client", NotBefore: past, NotAfter: then, Revoked: &admin.Revocation{Time: past, Reason: "superseded"}},
	}}
	socket := r.serve(t, r)
	want := `12, alice, client, , 2100-01-02T03:04:05Z, good
13, member/a2, peer, a2, 1970-01-01T00:00:00Z, expired
14, bob, client, , 2100-01-02T03:04:05Z, revoked 1970-01-01T00:00:00Z (superseded)
`

	for _, line := range [][]string{{"cert", "list"}, {"cert", "revoke", "alice"}} {
		if code, stdout, stderr := ctltest.Run(t, append(line, "--socket", socket)...); code != cmdline.ExitOK || stdout != want {
			t.Errorf("%s: exit code %d, got\n%s%s\nwant\n%s", line, code, stdout, stderr, want)
		}
	}
	if want := (&admin.RevokeCertificateRequest{Certificate: "alice", Reason: "unspecified"}); !proto.Equal(r.revoked, want) {
		t.Errorf("asked for %v, want %v", r.revoked, want)
	}
	ctltest.Run(t, "cert", "list", "--name=alice", "--profile", "client", "--member=a2", "--revoked", "--all", "--ends-within", "90m", "--socket", socket)
	if want := (&admin.ListCertificatesRequest{
		Certificate: "alice", Profile: "client", Member: 0xa2, Revoked: true, Ended: true, EndsWithinSeconds: 5400,
	}); !proto.Equal(r.listed, want) {
		t.Errorf("asked for %v, want %v", r.listed, want)
	}
	if _, stdout, _ := ctltest.Run(t, "cert", "list", "--json", "--socket", socket); !strings.HasPrefix(stdout, `{"certificates":[{"serial":"12","name":"alice","profile":"client","not_before"`) {
		t.Errorf("JSON: %s", stdout)
	}
	if _, stdout, _ := ctltest.Run(t, "cert", "list", "-w", "table", "--socket", socket); strings.Count(stdout, "\n") != 7 || !strings.Contains(stdout, " alice │") {
		t.Errorf("table:\n%s", stdout)
	}
	r.certificates = nil
	if _, stdout, _ := ctltest.Run(t, "cert", "list", "--json", "--socket", socket); stdout != `{"certificates":[]}`+"\n" {
		t.Errorf("JSON of none: %s", stdout)
	}
}

func TestCertShow_FileOfAnyCA(t *testing.T) {
	r := &fakeCertAdmin{}
	socket := r.serve(t, r)
	path := filepath.Join(t.TempDir(), "root.crt")
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: r.cert.Raw})
	marked := filepath.Join(t.TempDir(), "byte-order-mark.crt")
	if err := errors.Join(os.WriteFile(path, text, 0o600), os.WriteFile(marked, append([]byte("\ufeff"), text...), 0o600)); err != nil {
		t.Fatal(err)
	}
	r.certificates = []*admin.IssuedCertificate{{
		Serial: "1", Name: "alice", Profile: "client", Der: r.cert.Raw,
		NotBefore: timestamppb.New(r.cert.NotBefore), NotAfter: timestamppb.New(r.cert.NotAfter),
	}}
	for _, which := range []string{path, marked, "1"} {
		code, stdout, stderr := ctltest.Run(t, "cert", "show", which, "--socket", socket)
		if code != cmdline.ExitOK || !strings.Contains(stdout, "serial: 1 (hex 1)\nname: alice\nprofile: client\n") || !strings.Contains(stdout, "state: good\n") {
			t.Errorf("%s: exit code %d: %s%s", which, code, stdout, stderr)
		}
		if want := (&admin.ListCertificatesRequest{Certificate: "1", Ended: true}); !proto.Equal(r.listed, want) {
			t.Errorf("%s: asked for %v", which, r.listed)
		}
	}
	r.fault = status.Error(codes.NotFound, "pki: no such certificate")
	code, stdout, stderr := ctltest.Run(t, "cert", "show", path, "--socket", socket)
	if code != cmdline.ExitOK || !strings.Contains(stdout, "state: unknown to the cluster\n") || !strings.Contains(stderr, "has no record of this certificate") {
		t.Errorf("unknown: exit code %d: %s%s", code, stdout, stderr)
	}
	if code, _, stderr := ctltest.Run(t, "cert", "show", "77", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "no such certificate") {
		t.Errorf("an unknown serial: exit code %d: %s", code, stderr)
	}
	if code, _, stderr := ctltest.Run(t, "cert", "show", path+".gone", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "no such file") {
		t.Errorf("a file that is not there: exit code %d: %s", code, stderr)
	}
}

func TestCertCommands_RejectInvalidArguments(t *testing.T) {
	for line, want := range map[string]string{
		"cert list alice":                  "--name alice",
		"cert list --profile root":         "use peer, client or server",
		"cert list --ends-within 1ms":      "invalid --ends-within",
		"cert list --endpoints=h:1":        "only works through the Unix socket",
		"cert show":                        "needs one SERIAL",
		"cert revoke":                      "needs one SERIAL or NAME",
		"cert revoke a b":                  "needs one SERIAL or NAME",
		"cert revoke a --reason whim":      "use one of unspecified, key-compromise",
		"cert crl now":                     "takes no argument",
		"cert crl -w json":                 "does not support -w",
		"audit all":                        "takes no argument",
		"audit --since tomorrow":           "invalid --since",
		"audit --since=1month":             "invalid --since",
		"audit --act everything":           "use issue, renew",
		"audit --follow -w table":          "does not support -w",
		"audit --endpoints=10.0.0.1:2379 ": "only works through the Unix socket",
	} {
		words := strings.Fields(line)
		if !strings.Contains(line, "--endpoints") {
			words = append(words, "--socket=/nonexistent")
		}
		if code, stdout, stderr := ctltest.Run(t, words...); code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

func TestCRL_IsWrittenInPEMOrDER(t *testing.T) {
	r := &fakeCertAdmin{}
	socket := r.serve(t, r)
	_, stdout, _ := ctltest.Run(t, "cert", "crl", "--issuer", "c0ffee", "--socket", socket)
	block, rest := pem.Decode([]byte(stdout))
	if block == nil || block.Type != "X509 CRL" || string(block.Bytes) != "list of c0ffee" || len(rest) != 0 {
		t.Errorf("got %q", stdout)
	}
	path := filepath.Join(t.TempDir(), "crl")
	code, stdout, stderr := ctltest.Run(t, "cert", "crl", "--der", "--out", path, "--socket", socket)
	if written, err := os.ReadFile(path); code != cmdline.ExitOK || stdout != "" || err != nil || !bytes.Equal(written, []byte("list of ")) {
		t.Errorf("exit code %d, %q, %q; %q, %v", code, stdout, stderr, written, err)
	}
	r.fault = errors.New("no list")
	if code, stdout, _ := ctltest.Run(t, "cert", "crl", "--socket", socket); code != cmdline.ExitFailed || stdout != "" {
		t.Errorf("without one: exit code %d, %q", code, stdout)
	}
}

func TestCertRevoke_TakesAFileOrAnUnrecordedSerial(t *testing.T) {
	file := selfSignedFile(t)
	r := &fakeCertAdmin{}
	socket := r.serve(t, r)
	if _, _, stderr := ctltest.Run(t, "cert", "revoke", "1000", "--unrecorded", "--socket", socket); !r.revoked.GetUnrecorded() || !strings.Contains(stderr, "0x1000") || !strings.Contains(stderr, "outside CA") {
		t.Errorf("asked for %v; %q", r.revoked, stderr)
	}
	r.fault = status.Error(codes.NotFound, "no record")
	ctltest.Run(t, "cert", "revoke", file, "--socket", socket)
	if len(r.revoked.GetDer()) == 0 {
		t.Errorf("asked for %v", r.revoked)
	}
	if _, _, stderr := ctltest.Run(t, "cert", "revoke", "1000", "--socket", socket); !strings.Contains(stderr, "--unrecorded") {
		t.Errorf("an unknown serial number: %q", stderr)
	}
}

// fileRevoker revokes certificates by their DER only, and does not know number 2.
type fileRevoker struct{ fakeCertAdmin }

func (*fileRevoker) RevokeCertificate(_ context.Context, q *admin.RevokeCertificateRequest) (*admin.RevokeCertificateResponse, error) {
	leaf, err := x509.ParseCertificate(q.Der)
	if err != nil || leaf.SerialNumber.Int64() == 2 {
		return nil, status.Error(codes.NotFound, "unknown")
	}
	return &admin.RevokeCertificateResponse{Certificates: []*admin.IssuedCertificate{{Serial: "#" + leaf.SerialNumber.String()}}}, nil
}

func TestCertRevoke_TakesEveryCertificateOfAFileButItsChain(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	var text []byte
	for i := range int64(4) {
		template := &x509.Certificate{SerialNumber: big.NewInt(i + 1), BasicConstraintsValid: true, IsCA: i == 3}
		der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	file := filepath.Join(t.TempDir(), "all.crt")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	r := &fileRevoker{}
	code, stdout, stderr := ctltest.Run(t, "cert", "revoke", file, "--socket", r.serve(t, r))
	if code != 1 || strings.Count(stdout, "#") != 2 || !strings.Contains(stdout, "#3") || !strings.Contains(stderr, "certificate 2") {
		t.Errorf("exit code %d, %q, %q; want 1 and 3 revoked and 2 reported", code, stdout, stderr)
	}
}

// untracedRevoker cannot trace the renewals of any certificate.
type untracedRevoker struct{ fakeCertAdmin }

func (*untracedRevoker) RevokeCertificate(
	context.Context, *admin.RevokeCertificateRequest,
) (*admin.RevokeCertificateResponse, error) {
	return &admin.RevokeCertificateResponse{UntracedName: "alice"}, nil
}

func TestCertRevoke_AdvisesTheNameIfRenewalsAreUntraced(t *testing.T) {
	r := &untracedRevoker{}
	code, _, stderr := ctltest.Run(t, "cert", "revoke", "1000", "--socket", r.serve(t, r))
	if code != 0 || !strings.Contains(stderr, `other certificates of "alice" may be renewals`) {
		t.Errorf("exit code %d, %q", code, stderr)
	}
}

func TestCertRevoke_SparesTheCAsAboveAnIntermediate(t *testing.T) {
	root := testca.Root(t, "root")
	company := root.Intermediate(t, "company")
	team := company.Intermediate(t, "team")
	r := &fileRevoker{}
	socket := r.serve(t, r)
	for _, chain := range [][]*testca.Cert{{team}, {team, company}, {root, company, team}} {
		file := testca.Write(t, filepath.Join(t.TempDir(), "chain.crt"), testca.PEM(chain...))
		code, stdout, stderr := ctltest.Run(t, "cert", "revoke", file, "--socket", socket)
		if code != 0 || strings.Count(stdout, "#") != 1 || !strings.Contains(stdout, team.SerialNumber.String()) {
			t.Errorf("a chain of %d: exit code %d, %q, %q; want only %s revoked", len(chain), code, stdout, stderr, team.SerialNumber)
		}
	}
}

func TestCertListAndShow_EscapeControlCharacters(t *testing.T) {
	c := testca.Root(t, "ca\x1b[2J").Client(t, "eve\x1b[2J")
	r := &fakeCertAdmin{certificates: []*admin.IssuedCertificate{{Serial: "7", Name: c.Subject.CommonName, Der: c.Raw}}}
	socket := r.serve(t, r)
	for _, line := range []string{"cert list", "cert show 7"} {
		if _, stdout, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket", socket)...); !strings.Contains(stdout, `eve\x1b`) || strings.Contains(stdout, "\x1b") {
			t.Errorf("%s: %q, %q", line, stdout, stderr)
		}
	}
}

func TestCertShow_ShowsARevokedSerialWithoutARecord(t *testing.T) {
	r := &fakeCertAdmin{certificates: []*admin.IssuedCertificate{{Serial: "77", Revoked: &admin.Revocation{Reason: "superseded"}}}}
	socket := r.serve(t, r)
	for _, which := range []string{"77", selfSignedFile(t)} {
		if code, stdout, stderr := ctltest.Run(t, "cert", "show", which, "--socket", socket); code != 0 || !strings.Contains(stdout, "state: revoked") {
			t.Errorf("%s: exit code %d, %q, %q", which, code, stdout, stderr)
		}
	}
}

// selfSignedFile writes a private key and its certificate, whose serial number is 77, as a
// context has them.
func selfSignedFile(t *testing.T) (path string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(77), Subject: pkix.Name{CommonName: "eve"}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "client.pem")
	text := append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})...)
	ctltest.WriteFile(t, path, string(text), 0o600)
	return path
}
