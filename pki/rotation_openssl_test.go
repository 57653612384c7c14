// SPDX-License-Identifier: Apache-2.0

//go:build integration

package pki

import (
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func opensslVerify(t *testing.T, what string, root, leaf *x509.Certificate, between []*x509.Certificate) {
	t.Helper()
	openssl, err := exec.LookPath("openssl")
	if err != nil {
		t.Run("openssl", func(t *testing.T) { t.Skip("there is no openssl: apt-get install openssl") })
		return // the caller's other checks need none
	}
	dir := t.TempDir()
	write := func(name string, certs ...*x509.Certificate) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, EncodePEM(certs...), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	args := []string{"verify", "-no-CApath", "-no-CAstore", "-attime", fmt.Sprint(time.Now().Unix()), "-purpose", "sslserver", "-verify_hostname", "localhost",
		"-CAfile", write("root.pem", root), "-untrusted", write("between.pem", between...), write("leaf.pem", leaf)}
	if out, err := exec.Command(openssl, args...).CombinedOutput(); err != nil {
		t.Errorf("%s: openssl refuses: %s", what, out)
	}
}
