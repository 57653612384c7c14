// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/netip"
	"net/url"
	"strings"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/health"
)

// maxKeyIDBytes is the length of the longest usual key ID, a SHA-256.
const maxKeyIDBytes = 32

// CompleteStatus adds what the port presents to clients, which cleatctl status compares
// between members, and a notice for each of the member's client URLs at which clients cannot
// verify it. hasOwnClients reports whether the cluster CA has clients; it may be slow.
func (p *Port) CompleteStatus(s *admin.StatusResponse, clientURLs []string, hasOwnClients func() bool) {
	config, v := p.cluster.ClientListenerTLS(), p.current.Load()
	s.ClientTls = &admin.ClientTLS{
		MinVersion: strings.ReplaceAll(tls.VersionName(cmp.Or(v.MinVersion, config.MinVersion)), " ", ""),
		CertFile:   v.CertFile != "",
	}
	served := v.find(certSetting)
	for _, c := range served.certificates {
		s.ClientTls.Issuers = append(s.ClientTls.Issuers, describeIssuer(c))
	}
	member, err := config.GetCertificate(new(tls.ClientHelloInfo))
	if err != nil {
		return // it returns a certificate from memory
	}
	for _, text := range clientURLs {
		address, err := url.Parse(text)
		if err != nil || address.Scheme != "https" {
			continue // an address with a zone, which no certificate can name, or a trial's
		}
		if n := checkHost(address.Hostname(), served.pair, member.Leaf, hasOwnClients); n != nil {
			s.Notices = append(s.Notices, n)
		}
	}
}

func describeIssuer(c *x509.Certificate) *admin.CertificateIssuer {
	id := c.AuthorityKeyId
	if len(id) == 0 && bytes.Equal(c.RawIssuer, c.RawSubject) {
		id = c.SubjectKeyId
	}
	return &admin.CertificateIssuer{Name: issuerOf(c), KeyId: id[:min(len(id), maxKeyIDBytes)]}
}

// checkHost returns nil if etcd's clients accept the certificate that they get when they dial
// the host. outside is the pair of cert-file, or nil. With one, the clients are assumed to
// trust only its CA, since that is the purpose of the setting. But a cluster with clients of
// both CAs needs a name that only the member's certificate has.
func checkHost(
	host string, outside *tls.Certificate, member *x509.Certificate, hasOwnClients func() bool,
) *admin.Notice {
	if outside == nil {
		if member.VerifyHostname(host) == nil {
			return nil
		}
		return health.HostNotInCertificate.Finding(host)
	}
	if outside.Leaf.VerifyHostname(host) == nil {
		return nil
	}
	hello := new(tls.ClientHelloInfo)
	if _, err := netip.ParseAddr(host); err != nil { // clients send no server name for an IP address
		hello.ServerName = host
	}
	who := "clients"
	if needsMember(hello, outside.Leaf, member) {
		if hasOwnClients() {
			return nil
		}
		who = "clients get the cluster CA's certificate, and those that trust only the CA of cert-file"
	}
	return health.HostNotInCertFile.Finding(fmt.Sprintf("%.128q", certificate.Holder(outside.Leaf)), host, who)
}
