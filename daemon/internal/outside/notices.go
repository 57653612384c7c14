// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/pemtext"
)

// A certificate is reported in the last tenth of its lifetime, by when automatic renewals
// have run, and at most this long before it expires.
const maxWarning = 30 * 24 * time.Hour

// maxNamed limits the users or types of blocks that one notice names.
const maxNamed = 5

// Notices returns the files that are bad, what in them has no effect, and what has expired
// or soon will.
func (p *Port) Notices(now time.Time) (all []*admin.Notice) {
	v := p.current.Load()
	for _, s := range v.sources {
		if s.err != nil {
			all = append(all, s.notice(s.content == nil, "correct the file, or remove it from the setting; until then "+s.effect(), "%v", s.err))
		}
		if s.content != nil {
			all = slices.Concat(all, s.expiryNotices(now), v.listNotices(s, now), v.blockNotices(s))
		}
	}
	return all
}

func (s source) notice(fault bool, advice, format string, args ...any) *admin.Notice {
	return &admin.Notice{Check: s.setting, Fault: fault, Advice: advice, What: strings.ToValidUTF8(fmt.Sprintf(format, args...), "?")}
}

func (s source) expiryNotices(now time.Time) (all []*admin.Notice) {
	for i, c := range s.needed() {
		if left := c.NotAfter.Sub(now); left < min(maxWarning, c.NotAfter.Sub(c.NotBefore)/10) {
			verb := "expires"
			if left < 0 {
				verb = "expired"
			}
			all = append(all, s.notice(left < 0 && i == 0 && s.setting == certSetting, "replace it in that file",
				"the certificate %q in %s %s on %s", certificate.Holder(c), s.paths[0], verb, c.NotAfter.UTC().Format(time.RFC3339)))
		}
	}
	return all
}

// listNotices reports the revocation lists that have expired or apply to no trusted CA.
func (v *version) listNotices(s source, now time.Time) (all []*admin.Notice) {
	cas := v.trustedCAs()
	for _, l := range s.content.crls {
		if next := l.signed.TBSCertList.NextUpdate; !next.IsZero() && now.After(next) {
			all = append(all, s.notice(false, "replace it; it still applies, but lacks newer revocations",
				"the revocation list of %q in %s expired on %s", l.issuer, s.paths[0], next.UTC().Format(time.RFC3339)))
		}
		if !l.appliesToAny(cas) {
			all = append(all, s.notice(false, "use the list of a trusted CA; if this is the list of an intermediate that clients send, it applies to them, and adding the intermediate to trusted-ca-file confirms that",
				"the revocation list of %q in %s belongs to no CA in trusted-ca-file, so it may revoke nobody", l.issuer, s.paths[0]))
		}
	}
	return all
}

// blockNotices reports the PEM blocks that no setting reads. One file may serve several.
func (v *version) blockNotices(s source) (all []*admin.Notice) {
	for i, path := range s.paths {
		skipped := slices.DeleteFunc(slices.Clone(s.content.blocks[i]), func(blockType string) bool {
			return slices.ContainsFunc(v.sources, func(other source) bool { return slices.Contains(other.paths, path) && other.reads(blockType) })
		})
		if len(skipped) == 0 {
			continue
		}
		advice := "remove them from the file"
		switch {
		case slices.ContainsFunc(skipped, pemtext.IsOtherCertificate):
			advice = "convert each such certificate with openssl x509 -in FILE"
		case slices.Contains(skipped, crlBlock):
			advice = "put revocation lists in client-crl-file"
		}
		all = append(all, s.notice(false, advice, "the PEM blocks %.64q in %s are skipped", skipped[:min(len(skipped), maxNamed)], path))
	}
	return all
}

// AdministratorNotices reports the administrators, who are users with the role root, that an
// outside CA can name through a wildcard. Whoever gets a certificate with such a name
// administers the cluster without a password. A pattern that spells a user out shows that
// this is intended.
func (p *Port) AdministratorNotices(administrators []string) (all []*admin.Notice) {
	for _, s := range p.current.Load().sources {
		var covered []string
		for _, user := range administrators {
			if slices.ContainsFunc(s.rules, func(r rule) bool { return r.canName(user) }) && !slices.ContainsFunc(s.rules, func(r rule) bool { return r.user == user }) {
				covered = append(covered, fmt.Sprintf("%.128q", user))
			}
		}
		if len(covered) == 0 {
			continue
		}
		if more := len(covered) - maxNamed; more > 0 {
			covered = append(covered[:maxNamed], fmt.Sprintf("%d more", more))
		}
		all = append(all, &admin.Notice{
			Check:  "trusted-ca-users",
			What:   fmt.Sprintf("a wildcard lets certificates of the CAs in %s log in without a password as users with the role root: %s", s.paths[0], strings.Join(covered, ", ")),
			Advice: `narrow trusted-ca-users, or set it to ["{}"] to require passwords; if this is intended, also list these users there by name`,
		})
	}
	return all
}

// needed omits the CAs whose successor is in the same file, as during a rotation.
func (s *source) needed() []*x509.Certificate {
	all := s.content.certificates
	return slices.DeleteFunc(slices.Clone(all), func(c *x509.Certificate) bool {
		return c.IsCA && slices.ContainsFunc(all, func(next *x509.Certificate) bool {
			return next.NotAfter.After(c.NotAfter) && next.Subject.CommonName == c.Subject.CommonName && slices.Equal(next.Subject.Organization, c.Subject.Organization)
		})
	})
}

// Register adds the port's metrics.
func (p *Port) Register(r prometheus.Registerer) {
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_outside_problems",
		Help: "Files of outside certificates that cannot be loaded, and certificates or revocation lists in them that have no effect, have expired or soon will.",
	}, func() float64 { return float64(len(p.Notices(time.Now()))) })
	for _, setting := range []string{caSetting, certSetting} {
		promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
			Name: "cleat_outside_certificate_expiry_timestamp_seconds", ConstLabels: prometheus.Labels{"setting": setting},
			Help: "First expiry of an outside certificate as a Unix time, or +Inf, by setting: trusted-ca-file, cert-file.",
		}, func() float64 { return p.firstExpiry(setting) })
	}
}

func (p *Port) firstExpiry(setting string) float64 {
	first := math.Inf(1)
	for _, s := range p.current.Load().sources {
		if s.setting == setting && s.content != nil {
			for _, c := range s.needed() {
				first = min(first, float64(c.NotAfter.Unix()))
			}
		}
	}
	return first
}
