// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/health"
)

// A certificate is reported in the last tenth of its lifetime, by when automatic renewals
// have run, and at most this long before it expires.
const maxWarning = 30 * 24 * time.Hour

// maxNamed limits the users or types of blocks that one notice names.
const maxNamed = 5

// Notices returns the problems of the files, and what in them has no effect.
func (p *Port) Notices(now time.Time) []*admin.Notice {
	v := p.current.Load()
	all, cas := v.problems(now), append(v.trustedCAs(), p.intermediates.list()...)
	for _, s := range v.sources {
		if s.content != nil {
			all = slices.Concat(all, s.unusedLists(cas), v.skippedBlocks(s))
		}
	}
	return all
}

// problems returns the files that are bad, and what in them has expired or soon will. Unlike
// the other notices, these are never harmless, so they raise the alert.
func (v *version) problems(now time.Time) (all []*admin.Notice) {
	for _, s := range v.sources {
		switch {
		case s.err != nil && s.content == nil:
			all = append(all, health.FileNotLoaded.Finding(s.setting, s.err, s.effect()))
		case s.err != nil:
			all = append(all, health.FileNotReloaded.Finding(s.setting, s.err, s.effect()))
		}
		if s.content != nil {
			all = append(all, s.expiryNotices(now)...)
		}
	}
	return all
}

func (s source) expiryNotices(now time.Time) (all []*admin.Notice) {
	for i, c := range s.needed() {
		name, left, expiry := strconv.Quote(certificate.Holder(c)), c.NotAfter.Sub(now), c.NotAfter.UTC()
		switch {
		case left < 0 && i == 0 && s.setting == certSetting:
			all = append(all, health.ServedCertificateExpired.Finding(name, s.paths[0], expiry))
		case left < 0:
			all = append(all, health.OutsideCertificateExpires.Finding(s.setting, name, s.paths[0], "expired", expiry))
		case left < min(maxWarning, c.NotAfter.Sub(c.NotBefore)/10):
			all = append(all, health.OutsideCertificateExpires.Finding(s.setting, name, s.paths[0], "expires", expiry))
		}
	}
	for _, l := range s.content.crls {
		if next := l.signed.TBSCertList.NextUpdate; !next.IsZero() && now.After(next) {
			all = append(all, health.CRLExpired.Finding(s.setting, strconv.Quote(l.issuer), s.paths[0], next.UTC()))
		}
	}
	return all
}

// unusedLists reports the revocation lists that belong to none of the CAs.
func (s source) unusedLists(cas []*x509.Certificate) (all []*admin.Notice) {
	for _, l := range s.content.crls {
		if !l.appliesToAny(cas) {
			all = append(all, health.CRLUnused.Finding(s.setting, strconv.Quote(l.issuer), s.paths[0]))
		}
	}
	return all
}

// skippedBlocks reports the PEM blocks that no setting reads. One file may serve several.
func (v *version) skippedBlocks(s source) (all []*admin.Notice) {
	for i, path := range s.paths {
		skipped := slices.DeleteFunc(slices.Clone(s.content.blocks[i]), func(blockType string) bool {
			return slices.ContainsFunc(v.sources, func(other source) bool {
				return slices.Contains(other.paths, path) && other.reads(blockType)
			})
		})
		if len(skipped) == 0 {
			continue
		}
		advice := "remove them from the file"
		switch {
		case slices.ContainsFunc(skipped, certificate.IsOtherCertificate):
			advice = "convert each such certificate with openssl x509 -in FILE"
		case slices.Contains(skipped, crlBlock):
			advice = "put revocation lists in client-crl-file"
		}
		all = append(all, health.BlocksSkipped.Finding(s.setting, quoteSome(skipped), path, advice))
	}
	return all
}

// AdministratorNotices reports those of the administrators, who are users with the role root,
// that an outside CA can name only through a wildcard. Their certificates do not get that role.
func (p *Port) AdministratorNotices(administrators []string) (all []*admin.Notice) {
	for _, s := range p.current.Load().sources {
		var names, entries []string
		for _, name := range administrators {
			for _, r := range s.rules {
				spelled := r.spell(name)
				isListed := slices.ContainsFunc(s.rules, func(other rule) bool {
					return other.spells(name) && (other.pattern == spelled || strings.Contains(spelled, "*"))
				})
				if r.canName(name) && !isListed {
					names, entries = append(names, name), append(entries, s.paths[0]+"="+spelled)
				}
			}
		}
		if len(names) > 0 {
			all = append(all, health.WildcardWithholdsRoot.Finding(
				s.paths[0], quoteSome(slices.Compact(names)), quoteSome(entries), patternsOf(s.rules)))
		}
	}
	return all
}

// quoteSome lists the first of the texts, and counts the others.
func quoteSome(texts []string) string {
	var parts []string
	for _, text := range texts[:min(len(texts), maxNamed)] {
		parts = append(parts, fmt.Sprintf("%.512q", text))
	}
	if more := len(texts) - len(parts); more > 0 {
		parts = append(parts, fmt.Sprintf("%d more", more))
	}
	return strings.Join(parts, ", ")
}

// needed omits the CAs whose successor is in the same file, as during a rotation.
func (s *source) needed() []*x509.Certificate {
	all := s.content.certificates
	return slices.DeleteFunc(slices.Clone(all), func(c *x509.Certificate) bool {
		return c.IsCA && slices.ContainsFunc(all, func(next *x509.Certificate) bool {
			return next.NotAfter.After(c.NotAfter) && next.Subject.CommonName == c.Subject.CommonName &&
				slices.Equal(next.Subject.Organization, c.Subject.Organization)
		})
	})
}

// Register adds the port's metrics.
func (p *Port) Register(r prometheus.Registerer) {
	promauto.With(r).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cleat_outside_problems",
		Help: "Files of outside certificates that cannot be loaded, and certificates or revocation lists in them that have expired or soon will.",
	}, func() float64 { return float64(len(p.current.Load().problems(time.Now()))) })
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
