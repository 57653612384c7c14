// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The server has no client, so a request that passes a guard by mistake panics.
func TestServer_Guards(t *testing.T) {
	s := New(Config{Explain: func(_ context.Context, err error) string { return err.Error() }})
	const own = "http://127.0.0.1:1234"
	for _, c := range []struct {
		name, method, url, origin, token string
		want                             int
	}{
		{"the page", "GET", own + "/", "", "", http.StatusOK},
		{"a call", "POST", own + "/api/about", own, s.token, http.StatusOK},
		{"a forwarded port", "POST", "http://localhost:9/api/about", "http://localhost:9", s.token, http.StatusOK},
		{"no token", "POST", own + "/api/list", own, "", http.StatusUnauthorized},
		{"another server's token", "POST", own + "/api/list", own, New(Config{}).token, http.StatusUnauthorized},
		{"no origin", "POST", own + "/api/list", "", s.token, http.StatusForbidden},
		{"another port's page", "POST", own + "/api/list", "http://127.0.0.1:80", s.token, http.StatusForbidden},
		{"a rebound name", "POST", "http://localhost.example/api/list", "http://localhost.example", s.token, http.StatusForbidden},
		{"the page under a rebound name", "GET", "http://rebound.example/", "", "", http.StatusForbidden},
		{"a call by GET", "GET", own + "/api/list", own, s.token, http.StatusNotFound},
		{"put", "POST", own + "/api/put", own, s.token, http.StatusForbidden},
		{"restore", "POST", own + "/api/restore", own, s.token, http.StatusForbidden},
		{"delete", "POST", own + "/api/delete", own, s.token, http.StatusForbidden},
		{"apply", "POST", own + "/api/apply", own, s.token, http.StatusForbidden},
		{"undo", "POST", own + "/api/undo", own, s.token, http.StatusForbidden},
	} {
		request, response := httptest.NewRequest(c.method, c.url, strings.NewReader("{}")), httptest.NewRecorder()
		request.Header.Set("Origin", c.origin)
		request.Header.Set("Authorization", "Bearer "+c.token)
		s.ServeHTTP(response, request)
		if response.Code != c.want || strings.Contains(response.Body.String(), s.token) {
			t.Errorf("%s: status %d, want %d: %s", c.name, response.Code, c.want, response.Body)
		}
		if got := response.Header().Get("Content-Security-Policy"); !strings.Contains(got, "default-src 'none'") || strings.Contains(got, "unsafe") {
			t.Errorf("%s: the policy is %q", c.name, got)
		}
	}
}

// A key outside the prefix would be deleted, and one out of order deleted and added.
func TestPlan_RefusesABaseThatIsNoExport(t *testing.T) {
	all := methods(Config{Write: true})
	for _, base := range []string{`[null]`, `[{}]`, `[{"key":"Yg=="}]`, `[{"key":"YS8y"},{"key":"YS8x"}]`, `[{"key":"YS8x"},{"key":"YS8x"}]`} {
		for _, name := range []string{"plan", "apply"} {
			_, err := all[name](t.Context(), strings.NewReader(fmt.Sprintf(`{"prefix":"a/","text":"keys: {x: y}","base":%q}`, base)))
			if err == nil || !strings.Contains(err.Error(), "not an export") {
				t.Errorf("%s with %s: %v", name, base, err)
			}
		}
	}
}
