// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/browse"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/health"
)

// This file filters the reports of limits by caller. At the client port, a team sees only its own:
//
//	                            ┌─► Status at the socket and for members; listen-metrics
//	Limits ── ReportedLimits ───┤
//	                            └─ visibleLimits ─► Status and /metrics at the client port; Browse.Quotas
//
// That is why these metrics are not in the registry, from which Status serves any metric to any user.

// maxLeaseReports bounds the reports and series for leases. Unlike quotas and rates, their subjects
// are not chosen by an administrator.
const maxLeaseReports = 20

// ReportedLimits is [Server.Limits] without the users that are far from their share of leases.
// Every user has such a share, and a cluster without limits has nothing to report.
func (s *Server) ReportedLimits() (reported []*admin.LimitUse) {
	var leases []*admin.LimitUse
	for _, use := range s.Limits() {
		if use.Kind != admin.LimitUse_LEASES {
			reported = append(reported, use)
		} else if (health.Limit{LimitUse: use}).State() != health.LimitOK {
			leases = append(leases, use)
		}
	}
	slices.SortFunc(leases, func(a, b *admin.LimitUse) int {
		return cmp.Or(cmp.Compare(b.Used, a.Used), bytes.Compare(a.Subject, b.Subject))
	})
	return append(reported, leases[:min(len(leases), maxLeaseReports)]...)
}

// visibleLimits returns the limits that an authenticated caller may see: the rates of its roles,
// its leases, and the quotas of prefixes that it may read. A quota that it shares with others
// also refuses its puts, so it sees that one too, but not the use.
func visibleLimits(rules *auth.Rules, c auth.Caller, all []*admin.LimitUse) (visible []*admin.LimitUse) {
	if rules.CheckAdmin(c) == nil {
		return all
	}
	for _, use := range all {
		own := false
		switch use.Kind {
		case admin.LimitUse_QUOTA:
			keys := browse.PrefixRange(use.Subject)
			readsAll, writesAny := rules.Reach(c.Name, keys.Key, keys.End)
			own = readsAll || writesAny
			if own && !readsAll {
				use = withoutUse(use)
			}
		case admin.LimitUse_WRITE_RATE, admin.LimitUse_BYTE_RATE:
			own = rules.HasRole(c.Name, string(use.Subject))
		case admin.LimitUse_LEASES:
			own = c.Name == string(use.Subject)
		}
		if own {
			visible = append(visible, use)
		}
	}
	return visible
}

func withoutUse(use *admin.LimitUse) *admin.LimitUse {
	use = proto.CloneOf(use)
	use.Used, use.UseHidden = 0, true
	return use
}

// hideLimits removes the limits of other teams from a status.
func hideLimits(s *admin.StatusResponse, rules *auth.Rules, c auth.Caller) {
	if s == nil {
		return
	}
	s.Limits = visibleLimits(rules, c, s.Limits)
	for _, m := range s.Members {
		hideLimits(m.Status, rules, c)
	}
}

// quotas needs no quorum, like a serializable read.
func (s *browseServer) quotas(ctx context.Context, c call, r *admin.QuotasRequest) (any, error) {
	if int64(r.NamespaceLength) > int64(len(r.Prefix)) {
		return nil, status.Error(codes.InvalidArgument, "cleat: the namespace is longer than the prefix")
	}
	id, err := s.reader(ctx, c, true)
	caller, namespace := auth.Caller(id), r.Prefix[:r.NamespaceLength]
	if err = cmp.Or(err, c.rules.CheckAuthenticated(caller), c.rules.CheckRevision(caller)); err != nil {
		return nil, err
	}
	response := new(admin.QuotasResponse)
	for _, use := range visibleLimits(c.rules, caller, s.quotaUse()) {
		if !bytes.HasPrefix(use.Subject, r.Prefix) && !bytes.HasPrefix(r.Prefix, use.Subject) {
			continue
		}
		if len(use.Subject) < len(namespace) { // it also counts the keys of other tenants
			use = withoutUse(use)
			use.Subject = namespace
		}
		response.Quotas = append(response.Quotas, use)
	}
	return response, nil
}

// scrapedLimits returns the limits that a scrape at the client port gets. A user that exists without
// a role belongs to no team. That is how Prometheus connects, and its alerts must name every team.
func (s *Server) scrapedLimits(r *http.Request) []*admin.LimitUse {
	from, err := admission.HTTPPeerOf(r.Context())
	if err != nil {
		return nil
	}
	rules := s.config.Machine.Rules()
	if user, known := rules.User(from.Identity.Name); known && len(user.Roles) == 0 {
		return s.ReportedLimits()
	}
	return visibleLimits(rules, auth.Caller(from.Identity), s.ReportedLimits())
}

// metricsHandler serves the metrics of Config.Gatherer and of some limits. maxInFlight may be 0.
func (s *Server) metricsHandler(limits func() []*admin.LimitUse, maxInFlight int) http.Handler {
	gather := func() ([]*dto.MetricFamily, error) {
		uses := limits()
		if len(uses) == 0 {
			return s.config.Gatherer.Gather()
		}
		registry := prometheus.NewRegistry()
		registry.MustRegister(limitMetrics(uses))
		return prometheus.Gatherers{s.config.Gatherer, registry}.Gather()
	}
	return promhttp.HandlerFor(prometheus.GathererFunc(gather), promhttp.HandlerOpts{MaxRequestsInFlight: maxInFlight})
}

var (
	descLimitUsed = prometheus.NewDesc("cleat_limit_used",
		"The use of a team's limit, by kind: quota, write_rate, byte_rate, leases; the subject is the prefix, role or user.",
		[]string{"kind", "subject"}, nil)
	descLimitMax = prometheus.NewDesc("cleat_limit_max",
		"A team's limit: bytes for a quota, writes or bytes per second at this member for a rate, or a number of leases.",
		[]string{"kind", "subject"}, nil)
	descLimitFindings = prometheus.NewDesc("cleat_limit_findings",
		"The limits that are near or reached at this member, with the code of the finding; always 1.",
		[]string{"kind", "subject", "code"}, nil)
)

// limitMetrics collects the metrics of one scrape.
type limitMetrics []*admin.LimitUse

// Describe implements prometheus.Collector.
func (limitMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- descLimitUsed
	out <- descLimitMax
	out <- descLimitFindings
}

// Collect implements prometheus.Collector.
func (m limitMetrics) Collect(out chan<- prometheus.Metric) {
	send := func(d *prometheus.Desc, value int64, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(value), labels...)
	}
	for _, use := range m {
		l := health.Limit{LimitUse: use}
		kind, subject := l.KindName(), l.Name()
		send(descLimitMax, use.Limit, kind, subject)
		if !use.UseHidden {
			send(descLimitUsed, use.Used, kind, subject)
		}
		if p := l.Problem(); p != nil {
			send(descLimitFindings, 1, kind, subject, p.Code)
		}
	}
}
