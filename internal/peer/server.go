// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"context"
	"errors"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cleatd/cleat/internal/tlsconn"
)

// Raft's calls are a single method with bytes in both directions, because raft
// has its own encoding. A checkpoint is a stream of chunks.
const (
	callService = "cleat.raft.v1.Raft"
	callMethod  = "/" + callService + "/Call"
	sendMethod  = "/" + callService + "/Send"
)

// callWorkers handle one call after another, so that their stacks have grown already.
// Further calls get their own goroutine.
const callWorkers = 4

func newMemberServer(s Services) *grpc.Server {
	server := grpc.NewServer(
		grpc.Creds(acceptedCredentials{}),
		grpc.NumStreamWorkers(callWorkers), grpc.WaitForHandlers(true),
		grpc.MaxRecvMsgSize(maxCallBytes), grpc.MaxSendMsgSize(maxCallBytes),
		grpc.InitialWindowSize(flowControlWindow), grpc.InitialConnWindowSize(flowControlWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
	)
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: callService, HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{{MethodName: "Call", Handler: handleCall}},
		Streams: []grpc.StreamDesc{{StreamName: "Send", Handler: handleCheckpoint, ClientStreams: true}},
	}, s)
	s.RegisterMember(server)
	return server
}

func handleCall(to any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	from, err := MemberOf(ctx)
	if err != nil {
		return nil, err
	}
	request := new(wrapperspb.BytesValue)
	if err := decode(request); err != nil {
		return nil, err
	}
	response, err := to.(Services).HandleCall(ctx, from, request.Value)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return wrapperspb.Bytes(response), nil
}

// newJoinServer serves machines that are not members yet, so its limits are
// tight.
func newJoinServer(s Services) *grpc.Server {
	server := grpc.NewServer(
		grpc.Creds(acceptedCredentials{}), grpc.WaitForHandlers(true),
		grpc.MaxRecvMsgSize(64<<10), grpc.MaxConcurrentStreams(1), grpc.ConnectionTimeout(handshakeTimeout),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionAge:      3 * handshakeTimeout,
			MaxConnectionAgeGrace: handshakeTimeout,
		}),
	)
	s.RegisterJoin(server)
	return server
}

// MemberOf returns the member that sent a call.
func MemberOf(ctx context.Context) (uint64, error) {
	if p, known := grpcpeer.FromContext(ctx); known {
		if from, ok := p.AuthInfo.(*caller); ok && from.member != 0 {
			return from.member, nil
		}
	}
	return 0, status.Error(codes.Unauthenticated, "peer: not a member's connection")
}

type caller struct{ member uint64 }

// AuthType makes a caller gRPC's AuthInfo of a connection.
func (*caller) AuthType() string { return "cleat" }

// acceptedCredentials are for connections whose handshake is done.
type acceptedCredentials struct{}

var errDialing = errors.New("peer: these credentials are for servers only")

func (acceptedCredentials) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	accepted := c.(*conn)
	if session, is := accepted.Conn.(*tlsconn.Conn); is && accepted.member == 0 {
		return c, credentials.TLSInfo{State: session.ConnectionState()}, nil // a joining machine proves what it knows
	}
	return c, &caller{accepted.member}, nil
}

func (acceptedCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errDialing
}

func (acceptedCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}
func (acceptedCredentials) Clone() credentials.TransportCredentials { return acceptedCredentials{} }
func (acceptedCredentials) OverrideServerName(string) error         { return nil }
