// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"crypto/x509"
	"os"
	"os/exec"
	"testing"
)

// A container image has no CA certificates of its own.
func TestPublicCAs_AreKnownWithoutTheSystems(t *testing.T) {
	const none = "/nonexistent"
	if os.Getenv("SSL_CERT_FILE") != none { // Go reads the variables once
		again := exec.Command(os.Args[0], "-test.run", t.Name()+"$", "-test.v")
		again.Env = append(os.Environ(), "SSL_CERT_FILE="+none, "SSL_CERT_DIR="+t.TempDir())
		if out, err := again.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	known, err := x509.SystemCertPool()
	if err != nil || known.Equal(x509.NewCertPool()) {
		t.Errorf("no CA is known, %v", err)
	}
}
