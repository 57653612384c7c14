// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
)

// A certificate is reported in the last tenth of its lifetime, by when automatic renewals
// have run, and at most this long before it expires.
const maxWarning = 30 * 24 * time.Hour

// Notices returns the files that are bad, and what in them has expired or soon will.
func (p *Port) Notices(now time.Time) (all []*admin.Notice) {
	for _, s := range p.current.Load().sources {
		add := func(fault bool, advice, format string, args ...any) {
			all = append(all, &admin.Notice{Check: s.setting, Fault: fault, Advice: advice, What: fmt.Sprintf(format, args...)})
		}
		if s.err != nil {
			add(s.content == nil, "correct the file, or remove it from the setting; until then "+s.effect(), "%v", s.err)
		}
		if s.content == nil {
			continue
		}
		for i, c := range s.needed() {
			if left := c.NotAfter.Sub(now); left < min(maxWarning, c.NotAfter.Sub(c.NotBefore)/10) {
				verb := "expires"
				if left < 0 {
					verb = "expired"
				}
				add(left < 0 && i == 0 && s.setting == certSetting, "replace it in that file",
					"the certificate %q in %s %s on %s", certificate.Holder(c), s.paths[0], verb, c.NotAfter.UTC().Format(time.RFC3339))
			}
		}
		for _, l := range s.content.crls {
			if !l.nextUpdate.IsZero() && now.After(l.nextUpdate) {
				add(false, "replace it; it still applies, but lacks newer revocations",
					"the revocation list of %q in %s expired on %s", l.issuer, s.paths[0], l.nextUpdate.UTC().Format(time.RFC3339))
			}
		}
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
		Help: "Files of outside certificates that cannot be loaded, and certificates or revocation lists in them that have expired or soon will.",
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
