// SPDX-License-Identifier: Apache-2.0

package api

import (
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// healthService is gRPC's health service. Only the empty name has a status.
type healthService struct{ *health.Server }

// Watch gives all unknown services one name, because gRPC keeps every name that was
// ever watched.
func (h healthService) Watch(r *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	if r.GetService() != "" {
		r = &healthpb.HealthCheckRequest{Service: "unknown"}
	}
	return h.Server.Watch(r, stream)
}
