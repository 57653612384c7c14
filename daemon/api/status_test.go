// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

func TestPartialStatus_IsAllOfTheAdminAPIOnTheNetwork(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, func(c *Config) {
		c.RegisterAdmin = func(r grpc.ServiceRegistrar) { admin.RegisterAdminServer(r, admin.UnimplementedAdminServer{}) }
		c.PartialStatus = func(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error) {
			return &admin.StatusResponse{Partial: true}, nil
		}
	})
	config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
	conn, err := grpc.NewClient(startTLS(t, s, ours.serverConfig(t)), grpc.WithTransportCredentials(credentials.NewTLS(config)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	s.enableAuth(t)
	calls := admin.NewAdminClient(conn)
	if response, err := calls.Status(t.Context(), new(admin.StatusRequest)); !response.GetPartial() {
		t.Errorf("alice: %v, %v", response, err)
	}
	_, err = calls.Status(withToken(t.Context(), "x.1"), new(admin.StatusRequest))
	wantStatus(t, "an invalid token", err, rpctypes.ErrGRPCInvalidAuthToken)
	if _, err = calls.Status(t.Context(), &admin.StatusRequest{Metrics: make([]string, maxStatusRequestBytes)}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a large request: %v", err)
	}
	if methods := s.newNetworkServer(1).GetServiceInfo()[admin.Admin_ServiceDesc.ServiceName].Methods; len(methods) != 1 {
		t.Errorf("the client listener has %v", methods)
	}
}
