// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/net/netutil"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/pki"
)

// discoveryTokenTTL is the lifetime of a join token that a machine uses at once.
const discoveryTokenTTL = time.Minute

// Discovery lets machines join that have the cluster token.
type Discovery struct {
	// Token returns the cluster token. Its error, for a member without one, should be
	// pki.ErrClusterToken.
	Token func() (pki.ClusterToken, error)
	// Check decides whether the machine may join. The machine receives its error
	// unchanged.
	Check func(context.Context, *admin.DiscoverRequest) error
}

// Discover gives a machine with the cluster token a join token for itself.
func (s *JoinServer) Discover(ctx context.Context, r *admin.DiscoverRequest) (*admin.DiscoverResponse, error) {
	t, err := s.discovery.Token()
	if err != nil {
		return nil, s.refuse(ctx, err, "")
	}
	proof, err := exchangeProofs(ctx, t, r.Proof)
	if err != nil {
		return nil, s.refuse(ctx, err, "")
	}
	if err := s.discovery.Check(ctx, r); err != nil {
		return nil, s.refuse(ctx, err, "")
	}
	token, _, err := s.authority.CreateToken(ctx, pki.TokenRequest{TTL: discoveryTokenTTL, By: "cluster token"})
	if err != nil {
		return nil, s.refuse(ctx, err, "")
	}
	return &admin.DiscoverResponse{Proof: proof, Token: token.Text()}, nil
}

// exchangeProofs checks the client's proof, and returns this side's.
func exchangeProofs(ctx context.Context, t pki.ClusterToken, proof []byte) ([]byte, error) {
	p, _ := peer.FromContext(ctx)
	if p == nil {
		return nil, pki.ErrClusterToken
	}
	info, is := p.AuthInfo.(credentials.TLSInfo)
	if !is {
		return nil, fmt.Errorf("%w: the connection has no TLS", pki.ErrClusterToken)
	}
	if err := t.Verify(pki.ClientSide, info.State, proof); err != nil {
		return nil, err
	}
	return t.Proof(pki.ServerSide, info.State)
}

// newcomer responds for a machine that is in no cluster yet.
type newcomer struct {
	admin.UnimplementedEntryServer

	token func() (pki.ClusterToken, error)
	agree func(*admin.DiscoverRequest) error
}

// Discover tells another machine with the cluster token that this one is new.
func (n newcomer) Discover(ctx context.Context, r *admin.DiscoverRequest) (*admin.DiscoverResponse, error) {
	t, err := n.token()
	if err != nil {
		return nil, status.Error(codes.PermissionDenied, pki.ErrClusterToken.Error()) // err may name a file
	}
	proof, err := exchangeProofs(ctx, t, r.Proof)
	if err != nil {
		return nil, status.Error(codes.PermissionDenied, err.Error())
	}
	if err := n.agree(r); err != nil {
		return nil, err
	}
	return &admin.DiscoverResponse{Proof: proof}, nil
}

// maxNewcomerConns bounds the connections of callers that have proved nothing.
const maxNewcomerConns = 64

// ServeNewcomer responds to machines that look for a cluster, while this one is in none.
// It says that it is new only if agree returns nil; the caller gets any error unchanged. Stop closes
// the listeners.
func ServeNewcomer(
	token func() (pki.ClusterToken, error), agree func(*admin.DiscoverRequest) error, listeners ...net.Listener,
) (stop func(), err error) {
	config, err := pki.DiscoveryListenerTLS()
	if err != nil {
		return nil, err
	}
	server := grpc.NewServer(
		grpc.Creds(credentials.NewTLS(config)),
		grpc.MaxRecvMsgSize(4<<10), grpc.MaxConcurrentStreams(1), grpc.ConnectionTimeout(DiscoveryTimeout),
	)
	admin.RegisterEntryServer(server, newcomer{token: token, agree: agree})
	var running sync.WaitGroup
	opening := accept.NewHandshakes()
	for _, l := range listeners {
		l = opening.Listener(l)
		running.Go(func() { _ = server.Serve(netutil.LimitListener(l, maxNewcomerConns)) }) // returns only that the listener was closed
	}
	return func() {
		opening.Abort()
		server.Stop()
		running.Wait()
	}, nil
}

// DiscoveryTimeout bounds one request to one machine.
const DiscoveryTimeout = 5 * time.Second

// Discover asks the machine at address for a join token. It returns nil if the machine
// is in no cluster yet. The error is pki.ErrClusterToken if the machine does not have
// the cluster token, a gRPC status from the machine, or a network error. It sets the
// proof in the request.
func Discover(ctx context.Context, address string, t pki.ClusterToken, r *admin.DiscoverRequest) (*pki.Token, error) {
	ctx, cancel := context.WithTimeout(ctx, DiscoveryTimeout)
	defer cancel()
	conn, err := dialTLS(ctx, address, pki.DiscoveryDialTLS())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	r.Proof, err = t.Proof(pki.ClientSide, conn.ConnectionState())
	if err != nil {
		return nil, err
	}
	response, err := callOver(conn, func(c admin.EntryClient) (*admin.DiscoverResponse, error) {
		return c.Discover(ctx, r)
	})
	if err != nil {
		return nil, err
	}
	if err := t.Verify(pki.ServerSide, conn.ConnectionState(), response.Proof); err != nil || response.Token == "" {
		return nil, err
	}
	token, err := pki.ParseToken(response.Token)
	return &token, err
}

// Probe returns the cluster and the member that the machine at address claims to be, or
// zeros if it is in no cluster. Nothing proves the claim.
func Probe(ctx context.Context, address string) (cluster, member uint64, err error) {
	conn, err := dialTLS(ctx, address, pki.DiscoveryDialTLS())
	if err != nil {
		return 0, 0, err
	}
	defer conn.Close()
	cluster, member = pki.ClaimedMember(conn.ConnectionState())
	return cluster, member, nil
}

// connectTimeout keeps an address that drops packets from taking a caller's whole deadline. It is
// longer than what members allow each other, so it excludes no usable network.
const connectTimeout = 5 * time.Second

func dialTLS(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	raw, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close() // nothing was sent over it
		return nil, fmt.Errorf("TLS handshake with %s: %w", address, err)
	}
	return conn, nil
}
