// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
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
