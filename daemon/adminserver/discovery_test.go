// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

func newClusterToken(t *testing.T) pki.ClusterToken {
	t.Helper()
	raw := make([]byte, 32)
	_, _ = rand.Read(raw) // never fails
	token, err := pki.ParseClusterToken(hex.EncodeToString(raw))
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// startDiscovery serves a JoinServer for machines with the cluster token. It returns
// the current value of admissible for each.
func startDiscovery(t *testing.T, a *pki.Authority, token pki.ClusterToken, admissible *error) string {
	t.Helper()
	check := func(context.Context, *admin.AdmitRequest, pki.TokenInfo) error { return nil }
	return serveJoin(t, a, check, Discovery{
		Token: func() (pki.ClusterToken, error) { return token, nil },
		Check: func(context.Context, *admin.DiscoverRequest) error { return *admissible },
	})
}

func TestDiscover_GivesATokenForOneMachine(t *testing.T) {
	s, token := start(t), newClusterToken(t)
	var objection error
	address := startDiscovery(t, s.authority, token, &objection)
	found, err := Discover(t.Context(), address, token, &admin.DiscoverRequest{Name: "blue", Format: 1, Founder: "one:2380"})
	if err != nil || found == nil {
		t.Fatalf("%v, %v", found, err)
	}
	m, err := requestJoin(t, address, newJoinAttempt(t, found.Text()), nil)
	if err != nil || m.ClusterID != 7 || m.Role != pki.RoleMember {
		t.Errorf("admitted %+v, %v", m, err)
	}
	if _, err := requestJoin(t, address, newJoinAttempt(t, found.Text()), nil); status.Code(err) != codes.PermissionDenied {
		t.Errorf("another machine with the join token: %v", err)
	}
}

func TestDiscover_RefusalMakesNoToken(t *testing.T) {
	s, token := start(t), newClusterToken(t)
	objection := status.Error(codes.AlreadyExists, "the name is taken")
	address := startDiscovery(t, s.authority, token, &objection)
	if _, err := Discover(t.Context(), address, newClusterToken(t), &admin.DiscoverRequest{Name: "blue", Format: 1}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("another cluster token: %v", err)
	}
	if _, err := Discover(t.Context(), address, token, &admin.DiscoverRequest{Name: "blue", Format: 1}); status.Code(err) != codes.AlreadyExists {
		t.Errorf("a name that is taken: %v", err)
	}
	if list, err := s.client.ListTokens(t.Context(), &admin.ListTokensRequest{}); err != nil || len(list.Tokens) != 0 {
		t.Errorf("join tokens: %v, %v", list, err)
	}
}

// impostor answers without the cluster token.
type impostor struct{ admin.UnimplementedEntryServer }

func (impostor) Discover(_ context.Context, r *admin.DiscoverRequest) (*admin.DiscoverResponse, error) {
	return &admin.DiscoverResponse{Proof: r.Proof}, nil
}

func TestDiscover_RequiresProofFromTheServer(t *testing.T) {
	config, err := pki.DiscoveryListenerTLS()
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)))
	admin.RegisterEntryServer(server, impostor{})
	go func() { _ = server.Serve(l) }() // ends with Stop
	defer server.Stop()
	if _, err := Discover(t.Context(), l.Addr().String(), newClusterToken(t), &admin.DiscoverRequest{Name: "blue", Format: 1}); !errors.Is(err, pki.ErrClusterToken) {
		t.Errorf("%v, want ErrClusterToken", err)
	}
}

func TestNewcomer_SaysThatItIsNew(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	token, address := newClusterToken(t), l.Addr().String()
	stop, err := ServeNewcomer(func() (pki.ClusterToken, error) { return token, nil }, func(r *admin.DiscoverRequest) error {
		if r.Founder != "one:2380" {
			return status.Error(codes.FailedPrecondition, "the founder is one:2380")
		}
		return nil
	}, l)
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if found, err := Discover(t.Context(), address, token, &admin.DiscoverRequest{Name: "blue", Format: 1, Founder: "one:2380"}); err != nil || found != nil {
		t.Errorf("%v, %v; want no token", found, err)
	}
	if _, err := Discover(t.Context(), address, newClusterToken(t), &admin.DiscoverRequest{Name: "blue", Format: 1, Founder: "one:2380"}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("another cluster token: %v", err)
	}
	if _, err := Discover(t.Context(), address, token, &admin.DiscoverRequest{Name: "blue", Format: 1, Founder: "two:2380"}); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "one:2380") {
		t.Errorf("another founder: %v", err)
	}
}
