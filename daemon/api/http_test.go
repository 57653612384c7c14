// SPDX-License-Identifier: Apache-2.0

package api

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/state"
)

func TestHTTP_VersionAndMetrics(t *testing.T) {
	s := startServer(t, nil)
	if code, body := s.get(t, "/version"); code != 200 ||
		body != `{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0","cleat":"0.0.1-test"}` {
		t.Fatalf("%d %s", code, body)
	}
	if _, err := s.client(t).Put(t.Context(), "k", "v"); err != nil {
		t.Fatal(err)
	}
	code, body := s.get(t, "/metrics")
	for _, want := range []string{
		`grpc_server_started_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1`,
		`grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1`,
		`grpc_server_handled_total{grpc_code="NotFound",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 0`,
		`etcd_server_client_requests_total{client_api_version="3.7",type="unary"} 1`,
		`etcd_server_request_duration_seconds_count{success="true",type="Put"} 1`,
		`etcd_network_client_grpc_received_bytes_total 6`,
	} {
		if code != 200 || !strings.Contains(body, want+"\n") {
			t.Errorf("%d, %s is missing", code, want)
		}
	}
}

func TestHTTP_ProfilesAreForRoot(t *testing.T) {
	for root, want := range map[bool]int{true: http.StatusOK, false: http.StatusForbidden} {
		s := startServer(t, func(c *Config) {
			c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return state.Identity{Root: root, Name: "alice"}, nil }
		})
		for _, path := range []string{"/debug/pprof/", "/debug/pprof/goroutine", "/debug/pprof/cmdline"} {
			if code, _ := s.get(t, path); code != want {
				t.Errorf("root %t: %s: %d", root, path, code)
			}
		}
		if code, body := s.get(t, "/debug/vars"); code != http.StatusOK || !json.Valid([]byte(body)) {
			t.Errorf("root %t: variables: %d %s", root, code, body)
		}
	}
}

// A web page may send text to other sites without a preflight request, and the
// browser presents the user's certificate.
func TestHTTP_RefusesOtherOrigins(t *testing.T) {
	s := startServer(t, nil)
	for name, c := range map[string]struct {
		origin, fetch string
		code          int
	}{
		"another site":              {"https://elsewhere.example", "cross-site", http.StatusForbidden},
		"another site, old browser": {"https://elsewhere.example", "", http.StatusForbidden},
		"a page of this site":       {"", "same-origin", http.StatusOK},
		"not a browser":             {"", "", http.StatusOK},
		"a page without a site":     {"null", "cross-site", http.StatusForbidden},
		"the same site by name":     {"http://localhost", "", http.StatusOK},
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/v3/kv/put", strings.NewReader(`{"key":"YQ=="}`))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "text/plain")
		for header, value := range map[string]string{"Origin": c.origin, "Sec-Fetch-Site": c.fetch} {
			if value != "" {
				r.Header.Set(header, value)
			}
		}
		response, err := s.web(t).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		_ = response.Body.Close() // its content does not matter
		if response.StatusCode != c.code {
			t.Errorf("%s: got %d, want %d", name, response.StatusCode, c.code)
		}
	}
}
