// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestLimiter_TokenBucketKeepsItsRate(t *testing.T) {
	b := newBucket(5, clientBurst)
	now := time.Now()
	given := 0
	for range 1000 {
		if b.AllowN(now, 1) {
			given++
		}
	}
	if given != 5*clientBurst {
		t.Errorf("allowed %d at once, want %d", given, 5*clientBurst)
	}
	given = 0
	for range 1000 {
		if b.AllowN(now.Add(2*time.Second), 1) {
			given++
		}
	}
	if given != 10 {
		t.Errorf("allowed %d in two seconds, want 10", given)
	}
}

func TestLimiter_OneClientDoesNotUseUpTheLimitsOfOthers(t *testing.T) {
	s := one(t)
	g, now := s.limiter, time.Now()
	loud, quiet := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	in := 0
	for range 10 * maxConnectionsPerClient {
		if g.admit(loud, now) {
			in++
		}
	}
	if in != maxConnectionsPerClient || !g.admit(quiet, now) {
		t.Errorf("%d connections of one address were accepted, but not the first of another", in)
	}
	for range in {
		g.release(loud)
	}
	g.release(quiet)
	if g.connections != 0 || g.clients[loud].connections != 0 {
		t.Errorf("%d connections are counted after all were closed", g.connections)
	}
	asked := 0
	for range 1000 {
		if g.allowRequest(loud, false, now) {
			asked++
		}
	}
	if asked != requestsPerClient*clientBurst {
		t.Errorf("%d concurrent requests of one address were accepted", asked)
	}
}

func TestLimiter_ForgetsClientsAndTreatsAnIPv6NetworkAsOne(t *testing.T) {
	g, now := one(t).limiter, time.Now()
	g.allowRequest(netip.MustParseAddr("192.0.2.1"), false, now)
	g.allowRequest(netip.MustParseAddr("192.0.2.2"), false, now.Add(2*clientTTL+time.Second))
	if len(g.clients) != 1 {
		t.Errorf("%d addresses are known", len(g.clients))
	}
	if addressOf("[2001:db8::1]:1") != addressOf("[2001:db8::ffff]:2") || addressOf("[2001:db8::1]:1") == addressOf("[2001:db8:0:1::1]:1") {
		t.Error("addresses of one /64 network must count as one client")
	}
	if addressOf("[::ffff:192.0.2.1]:1") != netip.MustParseAddr("192.0.2.1") {
		t.Error("an IPv4 address and its IPv6 form must count as one client")
	}
}

func TestLimiter_RefusesTooManyRequestsWithRetryAfter(t *testing.T) {
	s := one(t)
	for n := 0; ; n++ {
		r := httptest.NewRequest(http.MethodGet, "/health", nil)
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		if w.Code == http.StatusTooManyRequests {
			if w.Header().Get("Retry-After") == "" || !strings.Contains(w.Body.String(), "rateLimited") {
				t.Errorf("got %v %s", w.Header(), w.Body)
			}
			return
		}
		if n > requestsPerClient*clientBurst*10 {
			t.Fatal("nobody was refused")
		}
	}
}
