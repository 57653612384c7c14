// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

func TestCRL_IsWrittenInPEMOrDER(t *testing.T) {
	r := &fakeCertAdmin{}
	socket := r.serve(t, r)
	_, stdout, _ := cleatctl(t, "cert", "crl", "--issuer", "c0ffee", "--socket", socket)
	block, rest := pem.Decode([]byte(stdout))
	if block == nil || block.Type != "X509 CRL" || string(block.Bytes) != "list of c0ffee" || len(rest) != 0 {
		t.Errorf("got %q", stdout)
	}
	path := filepath.Join(t.TempDir(), "crl")
	code, stdout, stderr := cleatctl(t, "cert", "crl", "--der", "--out", path, "--socket", socket)
	if written, err := os.ReadFile(path); code != exitOK || stdout != "" || err != nil || !bytes.Equal(written, []byte("list of ")) {
		t.Errorf("exit code %d, %q, %q; %q, %v", code, stdout, stderr, written, err)
	}
	r.fault = errors.New("no list")
	if code, stdout, _ := cleatctl(t, "cert", "crl", "--socket", socket); code != exitFailed || stdout != "" {
		t.Errorf("without one: exit code %d, %q", code, stdout)
	}
}

func TestCertRevoke_TakesAFileOrAnUnrecordedSerial(t *testing.T) {
	ownContexts(t)
	file := filepath.Join(makeContext(t, "c", "eve", time.Hour), "client.pem")
	r := &fakeCertAdmin{}
	socket := r.serve(t, r)
	if _, _, stderr := cleatctl(t, "cert", "revoke", "1000", "--unrecorded", "--socket", socket); !r.revoked.GetUnrecorded() || !strings.Contains(stderr, "0x1000") {
		t.Errorf("asked for %v; %q", r.revoked, stderr)
	}
	r.fault = status.Error(codes.NotFound, "no record")
	if cleatctl(t, "cert", "revoke", file, "--socket", socket); len(r.revoked.GetDer()) == 0 {
		t.Errorf("asked for %v", r.revoked)
	}
	if _, _, stderr := cleatctl(t, "cert", "revoke", "1000", "--socket", socket); !strings.Contains(stderr, "--unrecorded") {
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
	code, stdout, stderr := cleatctl(t, "cert", "revoke", file, "--socket", r.serve(t, r))
	if code != 1 || strings.Count(stdout, "#") != 2 || !strings.Contains(stdout, "#3") || !strings.Contains(stderr, "certificate 2") {
		t.Errorf("exit code %d, %q, %q; want 1 and 3 revoked and 2 reported", code, stdout, stderr)
	}
}

func TestCertShow_ShowsARevokedSerialWithoutARecord(t *testing.T) {
	ownContexts(t)
	r := &fakeCertAdmin{certificates: []*admin.IssuedCertificate{{Serial: "77", Revoked: &admin.Revocation{Reason: "superseded"}}}}
	socket := r.serve(t, r)
	for _, which := range []string{"77", filepath.Join(makeContext(t, "c", "eve", time.Hour), "client.pem")} {
		if code, stdout, stderr := cleatctl(t, "cert", "show", which, "--socket", socket); code != 0 || !strings.Contains(stdout, "state: revoked") {
			t.Errorf("%s: exit code %d, %q, %q", which, code, stdout, stderr)
		}
	}
}
