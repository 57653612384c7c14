// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"strings"
	"testing"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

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
	s.awaitTrackedCalls(t, 0)
	if grown := reachable() - before; grown > 32<<20 {
		t.Errorf("%d MiB remain after all watches have ended", grown>>20)
	}
}

// A generated handler may keep its request.
func TestHealthWatch_RequestStaysCounted(t *testing.T) {
	s := startServer(t, nil)
	stream, err := healthpb.NewHealthClient(s.dial(t)).Watch(t.Context(), &healthpb.HealthCheckRequest{Service: strings.Repeat("x", 1000)})
	if err == nil {
		_, err = stream.Recv()
	}
	if _, unread := s.admission.TrackedCalls(); err != nil || unread < 1000 {
		t.Errorf("%d bytes are counted: %v", unread, err)
	}
}
