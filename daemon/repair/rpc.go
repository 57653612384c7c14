// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"encoding/json"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/raft"
)

// service is the name of the gRPC service. Only members call it, so it is no part of package
// admin. Each of its messages is JSON in a BytesValue.
const service = "cleat.repair.v1.Repair"

// The methods of the service.
const (
	requestMethod = "Request"
	probeMethod   = "Probe"
)

// Server is a process that takes part in repairs.
type Server interface {
	// Forward passes the calling member's request to the leader.
	Forward(context.Context, Request) (Response, error)

	// Probe describes this process to the leader.
	Probe(context.Context, Probe) (Health, error)
}

// Register adds the service to the peer listener.
func Register(r grpc.ServiceRegistrar, s Server) {
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: service,
		HandlerType: (*Server)(nil),
		Methods:     []grpc.MethodDesc{method(requestMethod, s.Forward), method(probeMethod, s.Probe)},
	}, s)
}

// Send sends a request to whichever member is at address.
func Send(ctx context.Context, peers *peer.Transport, address string, r Request) (Response, error) {
	return invoke[Response](ctx, peers, raft.Member{Address: address}, requestMethod, r)
}

// method describes a gRPC method whose request and response are JSON.
func method[In, Out any](name string, serve func(context.Context, In) (Out, error)) grpc.MethodDesc {
	handle := func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		request := new(wrapperspb.BytesValue)
		if err := decode(request); err != nil {
			return nil, err
		}
		response, err := serveJSON(ctx, request.Value, serve)
		return wrapperspb.Bytes(response), err
	}
	return grpc.MethodDesc{MethodName: name, Handler: handle}
}

// serveJSON decodes a request, calls serve, and encodes its response.
func serveJSON[In, Out any](
	ctx context.Context, raw []byte, serve func(context.Context, In) (Out, error),
) ([]byte, error) {
	var request In
	if err := json.Unmarshal(raw, &request); err != nil {
		return nil, err
	}
	response, err := serve(ctx, request)
	return encode(response), err
}

// invoke calls a method of the service at another member.
func invoke[Out any](
	ctx context.Context, peers *peer.Transport, at raft.Member, name string, request any,
) (Out, error) {
	var response Out
	raw := new(wrapperspb.BytesValue)
	err := peers.Invoke(ctx, at.ID, at.Address, "/"+service+"/"+name, wrapperspb.Bytes(encode(request)), raw)
	if err != nil {
		return response, err
	}
	err = json.Unmarshal(raw.Value, &response)
	return response, err
}

func encode(v any) []byte {
	raw, _ := json.Marshal(v) // cannot fail: it has only text and numbers
	return raw
}
