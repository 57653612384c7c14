// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"crypto/tls"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/cleatd/cleat/pki/outside"
)

// MinTLSVersion returns the oldest version of TLS on the client port, or 0 for an unknown one.
func (c *Config) MinTLSVersion() uint16 {
	versions := map[string]uint16{"": tls.VersionTLS13, "1.3": tls.VersionTLS13, "1.2": tls.VersionTLS12}
	return versions[strings.TrimLeft(strings.TrimPrefix(strings.ToUpper(c.TLSMinVersion), "TLS"), " V")]
}

func (c *Config) outsideProblems() (found Problems) {
	absolute := func(setting string, paths ...string) {
		for _, path := range paths {
			if path != "" && !filepath.IsAbs(path) {
				found.add(setting, fmt.Errorf("%q is not an absolute path", path))
			}
		}
	}
	absolute("trusted-ca-file", c.TrustedCAFiles...)
	absolute("client-crl-file", c.ClientCRLFile)
	absolute("cert-file", c.CertFile)
	absolute("key-file", c.KeyFile)
	found.add("trusted-ca-users", outside.CheckRules(c.TrustedCAFiles, c.TrustedCAUsers))
	if c.ClientCRLFile != "" && len(c.TrustedCAFiles) == 0 {
		found.add("client-crl-file", errors.New("it applies only to the CAs in trusted-ca-file, which has none; remove it, and use cleatctl cert revoke for the cluster CA"))
	}
	if c.KeyFile != "" && c.CertFile == "" {
		found.add("key-file", errors.New("it has no certificate; set cert-file too"))
	}
	if c.MinTLSVersion() == 0 {
		found.add("tls-min-version", fmt.Errorf("%q is neither TLS1.3 nor TLS1.2", c.TLSMinVersion))
	}
	return found
}
