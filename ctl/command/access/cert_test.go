// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// openWithMembers serves the fakeIssuer together with a member list.
func (o *fakeIssuer) openWithMembers(t *testing.T, members ...*pb.Member) string {
	return o.serve(t, o, func(r grpc.ServiceRegistrar) { pb.RegisterClusterServer(r, fakeMemberList{members: members}) })
}

// fakeIssuer is a member's Admin service with a CA of its own.
type fakeIssuer struct {
	ctltest.Admin
	key   *ecdsa.PrivateKey
	cert  *x509.Certificate
	asked *admin.IssueCertificateRequest
}

func (o *fakeIssuer) IssueCertificate(_ context.Context, r *admin.IssueCertificateRequest) (*admin.IssueCertificateResponse, error) {
	o.asked = r
	request, err := x509.ParseCertificateRequest(r.GetCsr())
	if err != nil {
		return nil, err
	}
	until := time.Now().Add(time.Hour)
	template := &x509.Certificate{SerialNumber: big.NewInt(2), Subject: request.Subject, NotAfter: until}
	der, err := x509.CreateCertificate(rand.Reader, template, o.cert, request.PublicKey, o.key)
	return &admin.IssueCertificateResponse{
		ChainPem:  pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		BundlePem: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: o.cert.Raw}),
		NotAfter:  timestamppb.New(until),
	}, err
}

func (o *fakeIssuer) open(t *testing.T) string { return o.serve(t, o) }

// serve makes the CA, and serves a type that embeds the fakeIssuer, and further services.
func (o *fakeIssuer) serve(t *testing.T, whole admin.AdminServer, more ...func(grpc.ServiceRegistrar)) string {
	t.Helper()
	var err error
	o.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, template, template, o.key.Public(), o.key)
	if err != nil {
		t.Fatal(err)
	}
	o.cert, err = x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return ctltest.Serve(t, whole, more...)
}

// fakeMemberList returns a member list as member 2.
type fakeMemberList struct {
	pb.UnimplementedClusterServer
	members []*pb.Member
}

func (f fakeMemberList) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{Header: &pb.ResponseHeader{MemberId: 2}, Members: f.members}, nil
}

func TestCertIssue_PrintsTheAdvertisedAddress(t *testing.T) {
	// The listener is open on all addresses.
	o := new(fakeIssuer)
	o.Reports = &admin.StatusResponse{Doors: &admin.Doors{Client: "0.0.0.0:2379"}}
	socket := o.openWithMembers(t,
		&pb.Member{ID: 1, ClientURLs: []string{"https://one.example:2379"}},
		&pb.Member{ID: 2, ClientURLs: []string{"https://two.example:2379"}},
		&pb.Member{ID: 3, ClientURLs: []string{"https://three.example:2379"}, IsLearner: true})
	dir := t.TempDir()
	code, stdout, stderr := ctltest.Run(t, "cert", "issue", "alice", "--out", dir, "--socket", socket)
	if code != cmdline.ExitOK || !strings.Contains(stdout, "cleatctl --endpoints=two.example:2379 ") || !strings.Contains(stdout, "etcdctl --endpoints=https://two.example:2379 ") {
		t.Errorf("exit code %d, stdout %q, stderr %q", code, stdout, stderr)
	}
	if !strings.Contains(stderr, "run cleatctl cert issue alice --out "+dir+" --force,") || strings.Contains(stdout, "--force") {
		t.Errorf("only stderr must say how to renew: stdout %q, stderr %q", stdout, stderr)
	}
	code, stdout, stderr = ctltest.Run(t, "cert", "issue", "bob", "--out", dir, "--socket", socket, "--json")
	if code != cmdline.ExitOK || !strings.Contains(stdout, `"endpoint":"two.example:2379"`) {
		t.Errorf("exit code %d, stdout %q, stderr %q", code, stdout, stderr)
	}
	// Bob's certificate does not replace the file for Alice's.
	want := fmt.Sprintf("endpoints:\n  - \"https://two.example:2379\"\n  - \"https://one.example:2379\"\ntrusted-ca-file: %q\ncert-file: %q\nkey-file: %q\n",
		dir+"/ca.crt", dir+"/alice.crt", dir+"/alice.key")
	if got, err := os.ReadFile(dir + "/etcd.yaml"); err != nil || string(got) != want {
		t.Errorf("etcd.yaml: got %q, %v; want %q", got, err, want)
	}
}

func TestCertIssue_PrintsThePlaintextURLOfATrial(t *testing.T) {
	socket := new(fakeIssuer).openWithMembers(t, &pb.Member{ID: 2, ClientURLs: []string{"http://127.0.0.1:2379"}})
	_, stdout, _ := ctltest.Run(t, "cert", "issue", "alice", "--out", t.TempDir(), "--socket", socket)
	if strings.Count(stdout, "ctl --endpoints=http://127.0.0.1:2379 get foo") != 2 {
		t.Error(stdout)
	}
}

func TestCertIssue_WritesWorkingFiles(t *testing.T) {
	o := &fakeIssuer{}
	socket, dir := o.openWithMembers(t, &pb.Member{ID: 2, ClientURLs: []string{"https://127.0.0.1:2379"}}), filepath.Join(t.TempDir(), "alice")
	t.Setenv("ETCDCTL_ENDPOINTS", "elsewhere:2379") // for other commands, not for this one
	code, stdout, stderr := ctltest.Run(t, "cert", "issue", "alice", "--ttl=90m", "--out", dir, "--socket", socket)
	if code != cmdline.ExitOK {
		t.Fatalf("exit code %d: %s", code, stderr)
	}
	pair, err := tls.LoadX509KeyPair(dir+"/alice.crt", dir+"/alice.key")
	if err != nil || pair.Leaf.Subject.CommonName != "alice" {
		t.Errorf("got %v, %v", pair.Leaf.Subject, err)
	}
	if o.asked.GetProfile() != "client" || o.asked.GetTtlSeconds() != 5400 {
		t.Errorf("asked for %v", o.asked)
	}
	use := "--cacert=" + dir + "/ca.crt --cert=" + dir + "/alice.crt --key=" + dir + "/alice.key get foo\n"
	for _, want := range []string{"\n  cleatctl --endpoints=127.0.0.1:2379 " + use, "\n  etcdctl --endpoints=https://127.0.0.1:2379 " + use} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in %q", want, stdout)
		}
	}
}

func TestCertIssue_RequestsNothingThatItCannotWrite(t *testing.T) {
	o := &fakeIssuer{}
	socket, dir := o.open(t), t.TempDir()
	if err := os.WriteFile(dir+"/alice.key", []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	code, stdout, stderr := ctltest.Run(t, "cert", "issue", "alice", "--out", dir, "--socket", socket)
	if code != cmdline.ExitFailed || stdout != "" || !strings.Contains(stderr, "alice.key already exists") || o.asked != nil {
		t.Fatalf("exit code %d, stderr %q, asked for %v", code, stderr, o.asked)
	}
	if code, _, stderr := ctltest.Run(t, "cert", "issue", "alice", "--out", dir, "--socket", socket, "--force"); code != cmdline.ExitOK {
		t.Fatalf("forced: exit code %d: %s", code, stderr)
	}
	if key, err := os.ReadFile(dir + "/alice.key"); err != nil || string(key) == "precious" {
		t.Fatalf("forced: %q, %v", key, err)
	}
}

func TestCertFiles_AreReadableOnlyByTheirOwner(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new", "alice")
	files := newCertFiles(dir, "alice")
	if err := files.checkAbsent(); err != nil {
		t.Fatal(err)
	}
	if err := files.write([]byte("key"), []byte("chain"), []byte("roots"), false); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{files.key: "key", files.cert: "chain", files.ca: "roots"} {
		content, err := os.ReadFile(path)
		if err != nil || string(content) != want {
			t.Errorf("%s: got %q, %v", path, content, err)
		}
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: got %v, %v", path, info.Mode(), err)
		}
	}
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("%s: got %v, %v", dir, info.Mode(), err)
	}
}

func TestCertFiles_AreOverwrittenOnlyWithForce(t *testing.T) {
	dir := t.TempDir()
	alice, bob := newCertFiles(dir, "alice"), newCertFiles(dir, "bob")
	if err := alice.write([]byte("key"), []byte("chain"), []byte("roots"), false); err != nil {
		t.Fatal(err)
	}
	if err := alice.checkAbsent(); err == nil || !strings.Contains(err.Error(), "alice.crt already exists") {
		t.Errorf("alice again: got %v", err)
	}
	if err := bob.write([]byte("key"), []byte("chain"), []byte("roots"), false); err != nil {
		t.Errorf("bob beside alice: %v", err)
	}
	if err := bob.write([]byte("key"), []byte("chain"), []byte("others"), false); err == nil || !strings.Contains(err.Error(), "ca.crt contains other CA certificates") {
		t.Errorf("bob of another cluster: got %v", err)
	}
	if err := bob.write([]byte("key"), []byte("chain"), []byte("others"), true); err != nil {
		t.Errorf("forced: %v", err)
	}
	if left, _ := filepath.Glob(filepath.Join(dir, ".cleatctl-*")); len(left) > 0 {
		t.Errorf("left behind: %s", left)
	}
}

func TestSigningRequest_IsSignedWithItsKey(t *testing.T) {
	request, key, err := signingRequest("alice")
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := x509.ParseCertificateRequest(request)
	if err != nil || parsed.CheckSignature() != nil || parsed.Subject.CommonName != "alice" {
		t.Fatalf("got %+v, %v", parsed.Subject, err)
	}
	block, _ := pem.Decode(key)
	if _, err := x509.ParsePKCS8PrivateKey(block.Bytes); err != nil {
		t.Fatal(err)
	}
}

func TestShellWord_QuotesPaths(t *testing.T) {
	for _, path := range []string{"alice.crt", "out/a-b_c.key", "a b.crt", "it's $HOME `id`.key", `back\slash`, "a;b&c"} {
		got, err := exec.Command("sh", "-c", `printf '%s|' `+output.ShellWord(path)).Output()
		if err != nil || string(got) != path+"|" {
			t.Errorf("%q is written %s and read %q, %v", path, output.ShellWord(path), got, err)
		}
	}
	if got := output.ShellWord("out/alice.crt"); got != "out/alice.crt" {
		t.Errorf("%s is quoted without need", got)
	}
}
