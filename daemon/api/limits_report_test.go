// SPDX-License-Identifier: Apache-2.0

package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

func TestLimitMetrics_NameAUserOnlyNearItsShareOfLeases(t *testing.T) {
	s := startServer(t, func(c *Config) { c.Gatherer = prometheus.NewRegistry() })
	s.roomForLeases(1024)
	grant := func(user string) error {
		c := s.callFrom(t, state.Identity{Name: user})
		return errorOf(s.services.lease.leaseGrant(t.Context(), c, &pb.LeaseGrantRequest{TTL: 600}))
	}
	scrape := func() string {
		response := httptest.NewRecorder()
		s.metricsHandler(s.ReportedLimits, 0).ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		return response.Body.String()
	}
	wantStatus(t, "the first grant", grant("quiet"), nil)
	if got := scrape(); strings.Contains(got, "cleat_limit") {
		t.Errorf("with one lease:\n%s", got)
	}
	for grant("noisy\xff") == nil {
	}
	const want = `cleat_limit_findings{code="limit-leases-reached",kind="leases",subject="\"noisy\\xff\""} 1`
	if got := scrape(); !strings.Contains(got, want) || strings.Contains(got, "quiet") {
		t.Errorf("after a leak:\n%s", got)
	}

	s.enableAuth(t)
	for user, want := range map[string]int{"noisy\xff": 1, "quiet": 0} {
		got := visibleLimits(s.config.Machine.Rules(), auth.Caller{Name: user}, s.ReportedLimits())
		if len(got) != want {
			t.Errorf("%q sees %v", user, got)
		}
	}
}

func TestQuotas_RefuseANamespaceLongerThanThePrefix(t *testing.T) {
	s := startServer(t, nil)
	request := &admin.QuotasRequest{Prefix: []byte("a"), NamespaceLength: 2}
	if _, err := s.services.browse.quotas(t.Context(), s.callFrom(t, state.Identity{Root: true}), request); err == nil {
		t.Error("the request was served")
	}
}
