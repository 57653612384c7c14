// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeCA returns one response after the other, and the last one again and again.
type fakeCA struct {
	ctltest.Admin
	mu        sync.Mutex
	responses []*admin.CAStatusResponse // under mu
	rotated   *admin.RotateCARequest    // under mu
	imported  *admin.ImportCARequest    // under mu
	refuses   error                     // of RotateCA
}

func (o *fakeCA) next() *admin.CAStatusResponse {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := o.responses[0]
	if len(o.responses) > 1 {
		o.responses = o.responses[1:]
	}
	return proto.CloneOf(now)
}

func (o *fakeCA) CAStatus(context.Context, *admin.CAStatusRequest) (*admin.CAStatusResponse, error) {
	return o.next(), nil
}

func (o *fakeCA) RotateCA(_ context.Context, r *admin.RotateCARequest) (*admin.CAStatusResponse, error) {
	if o.refuses != nil {
		return nil, o.refuses
	}
	o.mu.Lock()
	o.rotated = r
	o.mu.Unlock()
	return o.next(), nil
}

func (o *fakeCA) ImportCA(_ context.Context, r *admin.ImportCARequest) (*admin.CAStatusResponse, error) {
	o.mu.Lock()
	o.imported = r
	o.mu.Unlock()
	return o.next(), nil
}

func (o *fakeCA) RequestCA(context.Context, *admin.RequestCARequest) (*admin.RequestCAResponse, error) {
	return &admin.RequestCAResponse{CsrPem: []byte("the request\n")}, nil
}

func (o *fakeCA) open(t *testing.T) string { return ctltest.Serve(t, o) }

func authorityAt(r *admin.CARotation) *admin.CAStatusResponse {
	root := &admin.CACertificate{Subject: "CN=root", Digest: "d1", Held: true, NotAfter: timestamppb.New(time.Unix(2e9, 0))}
	company := &admin.CACertificate{Subject: "CN=company", Digest: "d2", NotAfter: timestamppb.New(time.Unix(2e9, 0))}
	return &admin.CAStatusResponse{Roots: []*admin.CACertificate{root}, Intermediates: []*admin.CACertificate{company}, Rotation: r}
}

func step(step, waits string, members ...*admin.CAMember) *admin.CARotation {
	return &admin.CARotation{Kind: "root", Step: step, Crossed: true, BegunBy: "one", Begun: timestamppb.New(time.Unix(1e9, 0)), Members: members, WaitsFor: []string{waits}}
}

func TestCARotate_ShowsProgressUntilItWaitsForTheUser(t *testing.T) {
	trusts, moved := &admin.CAMember{Id: 1, Trusts: true}, &admin.CAMember{Id: 1, Trusts: true, Moved: true}
	last := step("issuing", "2 unexpired certificates hang", moved)
	last.Hanging = []*admin.CAHanging{{Name: "alice", Count: 3, Renewed: 1, NotAfter: timestamppb.New(time.Unix(1.5e9, 0))}, {Name: "bob", Count: 1, Renewed: 1}, {Name: "web", Count: 3, Renewed: 1, Reissued: 2}}
	o := &fakeCA{responses: []*admin.CAStatusResponse{
		authorityAt(step("prepared", "member 1 has not said", &admin.CAMember{Id: 1})),
		authorityAt(step("issuing", "member 1 has no certificate", trusts)),
		authorityAt(last),
	}}
	socket := o.open(t)
	code, stdout, stderr := ctltest.Run(t, "ca", "rotate", "--root", "--until", "issuing", "--socket", socket)
	if code != cmdline.ExitOK || o.rotated.GetAct() != "root" || o.rotated.GetUntil() != "issuing" {
		t.Fatalf("code %d, asked %v: %s", code, o.rotated, stderr)
	}
	if stderr != "cleatctl: issuing: 2 unexpired certificates hang\n" { // steps that need no user print nothing
		t.Errorf("stderr %q", stderr)
	}
	for _, want := range []string{
		"root: CN=root, valid until 2033-05-18T03:33:20Z, SHA-256 d1\n", "intermediate: CN=company, valid until 2033-05-18T03:33:20Z, SHA-256 d2, private key not in the cluster\n",
		"step: issuing (3 of 3)", "members: 1 of 1 trust both CAs, 1 have", "depends on the old CA: alice, 2 certificates, valid until 2017-07-14T02:40:00Z\nrenewed: bob\nreissued: web, 2 new for 2 old certificates\n",
	} {
		if !strings.Contains(stdout, want) {
			t.Errorf("%q is not shown: %s", want, stdout)
		}
	}
	if code, stdout, _ := ctltest.Run(t, "ca", "status", "-w", "json", "--socket", socket); code != cmdline.ExitOK || !strings.Contains(stdout, `"step":"issuing"`) {
		t.Errorf("as JSON: code %d, %s", code, stdout)
	}
}

func TestCARotate_ContinuesInTheBackground(t *testing.T) {
	o := &fakeCA{responses: []*admin.CAStatusResponse{authorityAt(step("prepared", "member 1 has not said", &admin.CAMember{Id: 1}))}}
	socket := o.open(t)
	if code, stdout, stderr := ctltest.Run(t, "ca", "rotate", "--intermediate", "--no-wait", "--socket", socket); code != cmdline.ExitOK || !strings.Contains(stdout, "step: prepared") {
		t.Errorf("with --no-wait: code %d, %s%s", code, stdout, stderr)
	}
	code, _, stderr := ctltest.Run(t, "ca", "rotate", "--continue", "--command-timeout", "300ms", "--socket", socket)
	if code != cmdline.ExitFailed || !strings.Contains(stderr, "continues in the background (prepared)") {
		t.Errorf("after the timeout: code %d, %s", code, stderr)
	}
	o.refuses = status.Error(codes.FailedPrecondition, "a rotation is under way")
	if code, _, stderr := ctltest.Run(t, "ca", "rotate", "--root", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "a rotation is under way") {
		t.Errorf("refused: code %d, %s", code, stderr)
	}
}

func TestCARotate_ReportsALostResponse(t *testing.T) {
	o := &fakeCA{responses: []*admin.CAStatusResponse{authorityAt(nil)}}
	socket := o.open(t)
	for _, code := range []codes.Code{codes.Unavailable, codes.Unknown} {
		o.refuses = status.Error(code, "error reading from server: EOF")
		code, _, stderr := ctltest.Run(t, "ca", "rotate", "--root", "--socket", socket)
		if code != cmdline.ExitFailed || !strings.Contains(stderr, "may or may not have been made: check cleatctl ca status") || strings.Contains(stderr, "--cacert") {
			t.Errorf("code %d, %s", code, stderr)
		}
	}
}

func TestCAImport_RequestsAndImportsAnIntermediate(t *testing.T) {
	o := &fakeCA{responses: []*admin.CAStatusResponse{authorityAt(nil)}}
	socket, dir := o.open(t), t.TempDir()
	code, stdout, stderr := ctltest.Run(t, "ca", "import", "--csr", "--socket", socket)
	if code != cmdline.ExitOK || stdout != "the request\n" {
		t.Errorf("code %d, %q: %s", code, stdout, stderr)
	}
	cert, key := filepath.Join(dir, "chain.pem"), filepath.Join(dir, "key.pem")
	for path, text := range map[string]string{cert: "chain", key: "key"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	code, stdout, stderr = ctltest.Run(t, "ca", "import", "--cert", cert, "--key", key, "--socket", socket)
	if code != cmdline.ExitOK || string(o.imported.GetCertificatesPem()) != "chain" || string(o.imported.GetKeyPem()) != "key" || !strings.Contains(stdout, "no rotation in progress") {
		t.Errorf("code %d, %v, %s%s", code, o.imported, stdout, stderr)
	}
}

func TestCACommands_RejectInvalidArguments(t *testing.T) {
	o := &fakeCA{responses: []*admin.CAStatusResponse{authorityAt(nil)}}
	socket := o.open(t)
	for _, line := range [][]string{
		{"rotate"}, {"rotate", "--root", "--abort"}, {"rotate", "--root", "--force"}, {"rotate", "--abort", "--until", "issuing"},
		{"rotate", "--root", "--until", "soon"}, {"rotate", "--root", "more"}, {"status", "more"},
		{"import"}, {"import", "--csr", "--cert", "f"}, {"import", "--csr", "--key", "f"}, {"import", "--cert", "f", "--until", "x"},
	} {
		if code, _, stderr := ctltest.Run(t, append([]string{"ca"}, append(line, "--socket", socket)...)...); code != cmdline.ExitUsage {
			t.Errorf("%q: code %d, %s", line, code, stderr)
		}
	}
	if code, _, stderr := ctltest.Run(t, "ca", "import", "--cert", "/nowhere", "--socket", socket); code != cmdline.ExitFailed || !strings.Contains(stderr, "/nowhere") {
		t.Errorf("a file that is not there: code %d, %s", code, stderr)
	}
	if o.rotated != nil || o.imported != nil {
		t.Error("something was sent")
	}
}
