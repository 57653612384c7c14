// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

func TestHealth_Probes(t *testing.T) {
	s := startServer(t, nil)
	full := func(on bool) {
		s.apply(t, state.AlarmCommand(state.Identity{}, state.Alarm{Type: pb.AlarmType_NOSPACE, Member: 42}, on))
	}
	healthy := `{"health":"true","reason":""}`
	cases := []struct {
		name, path string
		arrange    func()
		code       int
		body       string
	}{
		{"healthy", "/health", nil, 200, healthy},
		{"alive", "/livez", nil, 200, "ok\n"},
		{"ready", "/readyz", nil, 200, "ok\n"},
		{"alive, in detail", "/livez?verbose", nil, 200, "[+]serializable_read ok\nok\n"},
		{"ready, in detail", "/readyz?verbose", nil, 200,
			"[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"},
		{"one check", "/readyz/linearizable_read", nil, 200, "ok\n"},
		{"unknown check", "/readyz/nothing", nil, 404, "404 page not found\n"},
		{"unknown exclusion", "/readyz?exclude=nothing", nil, 200, "ok\n"},
		{"disk full", "/health", func() { full(true) }, 503, `{"health":"false","reason":"ALARM NOSPACE"}` + "\n"},
		{"disk full, excluded", "/health?exclude=NOSPACE", nil, 200, healthy},
		{"no leader", "/health", func() { full(false); s.node.fail(nodeFaults{leaderOff: true}) }, 503,
			`{"health":"false","reason":"RAFT NO LEADER"}` + "\n"},
		{"no leader, read locally", "/health?serializable=true", nil, 200, healthy},
		{"no quorum", "/health", func() { s.node.fail(nodeFaults{sync: raft.ErrNoLeader}) }, 503,
			`{"health":"false","reason":"RANGE ERROR:etcdserver: no leader"}` + "\n"},
		{"no quorum, alive", "/livez", nil, 200, "ok\n"},
		{"no quorum, not ready", "/readyz", nil, 503,
			"[+]data_corruption ok\n[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: no leader\n[+]non_learner ok\n\n"},
		{"no quorum, excluded", "/readyz?exclude=linearizable_read", nil, 200, "ok\n"},
		{"no quorum, the check that passes", "/readyz/serializable_read", nil, 200, "ok\n"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if c.arrange != nil {
				c.arrange()
			}
			if code, body := s.get(t, c.path); code != c.code || body != c.body {
				t.Fatalf("got %d %q, want %d %q", code, body, c.code, c.body)
			}
		})
	}
	for _, path := range []string{"/health", "/readyz", "/version"} {
		if code, _ := s.post(t, path, ""); code != http.StatusMethodNotAllowed {
			t.Errorf("POST %s: got %d", path, code)
		}
	}
}

func TestHealthWatch_KeepsNoUnknownNames(t *testing.T) {
	s := startServer(t, nil)
	health := healthpb.NewHealthClient(s.dial(t))
	watch := func(service string, want healthpb.HealthCheckResponse_ServingStatus) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stream, err := health.Watch(ctx, &healthpb.HealthCheckRequest{Service: service})
		if err != nil {
			t.Fatal(err)
		}
		if r, err := stream.Recv(); r.GetStatus() != want {
			t.Fatalf("got %v and %v, want %v", r, err, want)
		}
	}
	watch("", healthpb.HealthCheckResponse_SERVING)
	before := reachable()
	for i := range 64 {
		watch(strings.Repeat("x", 1<<20+i), healthpb.HealthCheckResponse_SERVICE_UNKNOWN)
	}
	s.awaitNothingOpen(t)
	s.awaitNoRequests(t)
	if grown := reachable() - before; grown > 32<<20 {
		t.Errorf("%d MiB remain after all watches have ended", grown>>20)
	}
}

// A generated handler may keep its request.
func TestHealthWatch_RequestStaysCounted(t *testing.T) {
	s := startServer(t, nil)
	stream, err := healthpb.NewHealthClient(s.dial(t)).Watch(t.Context(), &healthpb.HealthCheckRequest{Service: strings.Repeat("x", 10_000)})
	if err == nil {
		_, err = stream.Recv()
	}
	if unread := s.admission.Stats().Requests; err != nil || unread < 7000 {
		t.Errorf("%d bytes are counted: %v", unread, err)
	}
}

func TestHealth_FailsWhileTheMemberHangs(t *testing.T) {
	s := startServer(t, func(c *Config) { c.Hangs = func() bool { return true } })
	for _, path := range []string{"/livez", "/readyz", "/health", "/health?serializable=true"} {
		if code, body := s.get(t, path); code != http.StatusServiceUnavailable || !strings.Contains(body, "hangs") {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}
}

func TestHealth_NoMethodSucceedsWithoutAQuorum(t *testing.T) {
	s := startServer(t, nil)
	s.node.fail(nodeFaults{sync: raft.ErrNoLeader})
	address := startMetrics(t, s)
	for method, want := range map[string]int{"GET": 503, "OPTIONS": 503, "HEAD": 405, "POST": 405} {
		for _, path := range []string{"/health", "/readyz", "/readyz/linearizable_read"} {
			for host, web := range map[string]*http.Client{"cleat": s.web(t), address: {Transport: &http.Transport{DisableKeepAlives: true}}} {
				r, _ := http.NewRequest(method, "http://"+host+path, nil)
				response, err := web.Do(r)
				if code, _ := statusAndBody(t, response, err); code != want {
					t.Errorf("%s %s at %s: got %d, want %d", method, path, host, code, want)
				}
			}
		}
	}
}
