// SPDX-License-Identifier: Apache-2.0

package process

import (
	"path/filepath"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/outside"
)

// PKIDir returns the directory of the member's certificates and keys.
func (p *Process) PKIDir() string { return filepath.Join(p.Dir.Path(), "pki") }

// PKIConfig returns what is needed to open the certificates without the store.
func (t *Tasks) PKIConfig() (pki.Config, error) {
	key, err := credential.Path(credential.ClusterKey)
	c := t.Config()
	return pki.Config{
		Dir:        t.PKIDir(),
		ClusterID:  t.Dir.ClusterID(),
		MemberID:   t.Dir.MemberID(),
		Name:       c.Name,
		MemberTTL:  c.CertTTL,
		Hosts:      c.CertificateHosts(t.Listeners.CertificateHost(c, t.AdvertisedWith(c))),
		Credential: key,
		Logger:     t.Log,
		Registerer: t.Registry,
	}, err
}

// OutsideConfig returns the settings that concern certificates of other CAs.
func OutsideConfig(c *settings.Config) outside.Config {
	return outside.Config{
		CAFiles:    c.TrustedCAFiles,
		Users:      c.TrustedCAUsers,
		CRLFile:    c.ClientCRLFile,
		CertFile:   c.CertFile,
		KeyFile:    c.KeyFile,
		MinVersion: c.MinTLSVersion(),
	}
}
