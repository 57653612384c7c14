// SPDX-License-Identifier: Apache-2.0

//go:build integration

package pki

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestCRL_IsAcceptedByOpenSSL(t *testing.T) {
	openssl, err := exec.LookPath("openssl")
	if err != nil {
		t.Skip("openssl is not installed: apt-get install openssl")
	}
	a := open(t, configWithReplica(t))
	alice, bob := issue(t, a, Client, named("alice")), issue(t, a, Client, named("bob"))
	if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "alice"}); err != nil {
		t.Fatal(err)
	}
	if _, err := a.crls.Update(t.Context()); err != nil {
		t.Fatal(err)
	}
	readReplica(t, a)
	dir := t.TempDir()
	file := func(name string, text []byte) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	der, err := a.CRL("")
	if err != nil {
		t.Fatal(err)
	}
	crl := file("crl.pem", pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
	issuers := file("issuers.pem", EncodePEM(a.ca().intermediate, a.ca().root))
	said, err := exec.CommandContext(t.Context(), openssl, "crl", "-in", crl, "-noout", "-verify", "-CAfile", issuers).CombinedOutput()
	if err != nil || !strings.Contains(string(said), "verify OK") {
		t.Errorf("openssl crl: %v: %s", err, said)
	}
	for name, test := range map[string]struct {
		leaf *x509.Certificate
		want string
	}{"alice": {alice.Leaf, "certificate revoked"}, "bob": {bob.Leaf, "OK"}} {
		leaf := file(name+".pem", EncodePEM(test.leaf))
		said, _ := exec.CommandContext(t.Context(), openssl, "verify", "-crl_check", "-CRLfile", crl, "-CAfile", issuers, leaf).CombinedOutput()
		if !strings.Contains(string(said), test.want) {
			t.Errorf("openssl verify of %s: %s, want %q", name, said, test.want)
		}
	}
}
