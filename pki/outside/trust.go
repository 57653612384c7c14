// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
	"unique"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
)

const (
	// Each write of a user carries its name and the issuer's.
	maxUserBytes   = 512
	maxIssuerBytes = 64

	reasonNotAllowed = "name_not_allowed"
)

// refusal is the error for an outside certificate. Its reason is a metric label.
type refusal struct{ reason, text string }

func (r *refusal) Error() string  { return r.text }
func (r *refusal) Reason() string { return r.reason }

func refuse(c *x509.Certificate, reason, format string, args ...any) *refusal {
	return &refusal{reason, fmt.Sprintf("certificate %s of %.128q from %q: ", c.SerialNumber, certificate.Holder(c), issuerOf(c)) + fmt.Sprintf(format, args...)}
}

// Admit decides about certificates that the configuration of TLS has refused with the
// given error. It returns that error unless they may be an outside CA's.
func (p *Port) Admit(presented []*x509.Certificate, refused error) (*certificate.Client, error) {
	v := p.current.Load()
	if len(v.CAFiles) == 0 || !isUnknown(refused) {
		return nil, refused
	}
	options := x509.VerifyOptions{Intermediates: forVerification(presented[1:]), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	var why *refusal // the most specific one
	for _, s := range v.sources {
		if s.setting != caSetting || s.content == nil {
			continue
		}
		options.Roots = s.content.pool
		chains, err := presented[0].Verify(options)
		if err != nil {
			why = cmp.Or(why, explain(presented[0], err))
		}
		for _, chain := range chains {
			p.intermediates.add(chain[1:max(1, len(chain)-1)])
			if err := checkDirectoryNames(chain); err != nil {
				why = refuse(presented[0], pki.ReasonBadCertificate, "%v; issue a certificate with a permitted subject", err)
				continue
			}
			var admitted user
			admitted, why = p.judge(v, chain)
			if why == nil {
				return p.client(admitted, chain), nil
			}
		}
	}
	return nil, cmp.Or(why, refuse(presented[0], pki.ReasonUnknownAuthority,
		"neither the cluster CA nor one in trusted-ca-file has signed it, or the client does not send its intermediates"))
}

// explain returns nil if the roots are not those of the certificate.
func explain(leaf *x509.Certificate, err error) *refusal {
	var invalid x509.CertificateInvalidError
	errors.As(err, &invalid)
	switch {
	case errors.As(err, new(x509.UnknownAuthorityError)) && !strings.Contains(err.Error(), "insecure algorithm"):
		return nil
	case invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore):
		return refuse(invalid.Cert, pki.ReasonNotYetValid, "%v", err)
	case invalid.Reason == x509.Expired:
		return refuse(invalid.Cert, pki.ReasonExpired, "%v", err)
	case invalid.Reason == x509.IncompatibleUsage:
		return refuse(leaf, pki.ReasonWrongUsage, "it or one of its CAs lacks the extended key usage clientAuth")
	}
	return refuse(leaf, pki.ReasonBadCertificate, "%v", err)
}

var memberURI = regexp.MustCompile(`(?i)^spiffe://[0-9a-f]{16}/member/`)

// judge returns the user of a verified chain, which ends with a trusted CA. It checks all
// that can change while a connection is open.
func (p *Port) judge(v *version, chain []*x509.Certificate) (user, *refusal) {
	leaf, root := chain[0], chain[len(chain)-1]
	if memberURI.MatchString(leaf.Subject.CommonName) || slices.ContainsFunc(leaf.URIs, func(u *url.URL) bool { return memberURI.MatchString(u.String()) }) {
		return user{}, refuse(leaf, pki.ReasonBadCertificate, "it names a member, which only the cluster CA may do; issue one with another name")
	}
	if why := p.checkRevocation(v, chain); why != nil {
		return user{}, why
	}
	var rules []rule
	for _, s := range v.sources {
		if s.setting == caSetting && s.content != nil && slices.ContainsFunc(s.content.certificates, root.Equal) {
			rules = append(rules, s.rules...)
		}
	}
	named, err := userOf(rules, leaf)
	if err != nil {
		return user{}, refuse(leaf, reasonNotAllowed, "%v", err)
	}
	if len(named.name) > maxUserBytes {
		return user{}, refuse(leaf, reasonNotAllowed, "its user has more than %d bytes; select a part of the name with braces in trusted-ca-users", maxUserBytes)
	}
	return named, nil
}

// checkRevocation refuses a chain with a revoked certificate.
//
// The root is exempt (RFC 5280, 6.1). It is its own issuer, so the revocation of a client
// with the same serial number would otherwise refuse all of its clients. An intermediate
// is not exempt even if it is in trusted-ca-file: bundles often contain one, and its
// revocation must hold without an edit of that file.
func (p *Port) checkRevocation(v *version, chain []*x509.Certificate) *refusal {
	if v.CRLFile != "" && v.find(crlSetting).crls == nil {
		return refuse(chain[0], pki.ReasonBadCertificate, "client-crl-file cannot be read; cleatctl status says why")
	}
	cas := slices.Concat(chain[1:], v.trustedCAs())
	for i, c := range chain {
		if p.cluster.IsOwnCA(c) {
			return refuse(c, pki.ReasonRevoked, "cleatctl ca rotate has dropped this CA of the cluster; get a new certificate with cleatctl cert issue or cleatctl login")
		}
		var why string
		if p.cluster.RevokedOutside(c) {
			why = "it was revoked with cleatctl cert revoke"
		} else if setting := v.revokedBy(c, cas); setting != "" {
			why = setting + " lists it as revoked"
		}
		if why != "" && (i == 0 || !certificate.IsSelfSigned(c)) {
			return refuse(c, pki.ReasonRevoked, "%s", why)
		}
	}
	return nil
}

// revokedBy returns the setting whose file has a list that revokes c, or "".
func (v *version) revokedBy(c *x509.Certificate, cas []*x509.Certificate) string {
	for _, s := range v.sources {
		if s.content != nil && slices.ContainsFunc(s.content.crls, func(l crl) bool { return l.revokes(c, cas) }) {
			return s.setting
		}
	}
	return ""
}

// trustedCAs returns the certificates of all files in trusted-ca-file.
func (v *version) trustedCAs() (all []*x509.Certificate) {
	for _, s := range v.sources {
		if s.setting == caSetting && s.content != nil {
			all = append(all, s.content.certificates...)
		}
	}
	return all
}

// client keeps the chain in DER, which connections with the same one share.
func (p *Port) client(admitted user, chain []*x509.Certificate) *certificate.Client {
	var der []byte
	for _, c := range chain {
		der = append(der, c.Raw...)
	}
	kept := unique.Make(string(der))
	check := func() (trusted, revoked bool) {
		chain, _ := x509.ParseCertificates([]byte(kept.Value())) // as the handshake did
		now, why := p.judge(p.current.Load(), chain)
		return why == nil && now == admitted, why != nil && why.reason == pki.ReasonRevoked
	}
	first := firstToExpire(chain[:max(1, len(chain)-1)]) // the notices of its file report the trusted CA
	return &certificate.Client{
		User: admitted.name, Anonymous: admitted.anonymous, Wildcard: admitted.wildcard, Issuer: issuerOf(chain[0]),
		NotBefore: first.NotBefore, NotAfter: first.NotAfter, Check: check,
	}
}

// firstToExpire prefers long-lived certificates, since nothing renews them automatically.
func firstToExpire(certs []*x509.Certificate) *x509.Certificate {
	long := slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return c.NotAfter.Sub(c.NotBefore) < certificate.ShortLifetime })
	if len(long) > 0 {
		certs = long
	}
	return slices.MinFunc(certs, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
}

// Identify returns whom a handshake with these certificates would admit, or why none.
func (p *Port) Identify(presented []*x509.Certificate) (*certificate.Client, error) {
	switch err := p.cluster.ClientListenerTLS().VerifyConnection(tls.ConnectionState{PeerCertificates: presented}); {
	case err == nil:
		return &certificate.Client{User: presented[0].Subject.CommonName}, nil
	case isUnknown(err) && len(p.current.Load().CAFiles) == 0:
		return nil, refuse(presented[0], pki.ReasonUnknownAuthority, "the cluster CA has not signed it, and trusted-ca-file is not set")
	default:
		return p.Admit(presented, err)
	}
}

// isUnknown reports whether the cluster has refused a certificate as another CA's.
func isUnknown(err error) bool {
	why, is := err.(interface{ Reason() string })
	return is && why.Reason() == pki.ReasonUnknownAuthority
}

// issuerOf returns a short name of the certificate's issuer, which is not empty.
func issuerOf(c *x509.Certificate) string {
	name := cmp.Or(c.Issuer.CommonName, c.Issuer.String(), "unnamed")
	return strings.ToValidUTF8(name[:min(len(name), maxIssuerBytes)], "")
}

func (v *version) digest() string {
	if len(v.CAFiles) == 0 {
		return ""
	}
	parts := []string{v.find(crlSetting).digest}
	for _, s := range v.sources {
		if s.setting == caSetting && s.content != nil {
			parts = append(parts, s.content.digest+" "+patternsOf(s.rules))
		}
	}
	return digestOf(parts)
}
