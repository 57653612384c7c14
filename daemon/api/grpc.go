// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/listener"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// grpcOverheadBytes is what gRPC accepts beyond MaxRequestBytes, as in etcd.
const grpcOverheadBytes = 512 << 10

// defaultStreamWorkers handle one request after another, so that their stacks have
// grown already: with a goroutine for each request, copying stacks took a
// quarter of the time of a get. Requests that find no free worker get their own
// goroutine. The garbage collector reads the stacks of idle workers, too: more of them
// delay everybody while it runs.
const defaultStreamWorkers = 256

// socketStreamWorkers are fewer, because only applications on this machine send requests
// to the Unix socket.
const socketStreamWorkers = 128

// newGRPC returns a gRPC server with etcd's services and the history, which
// accepts messages up to maxMessageBytes. registerAdmin may be nil.
func (s *Server) newGRPC(maxMessageBytes int, registerAdmin func(grpc.ServiceRegistrar), options ...grpc.ServerOption) *grpc.Server {
	methods := map[string]admission.Method{
		healthpb.Health_Check_FullMethodName: {Urgent: true}, healthpb.Health_Watch_FullMethodName: {Urgent: true},
	}
	options = slices.Concat(listener.ServerOptions(), options, s.admission.ServerOptions(methods))
	g := grpc.NewServer(append(options,
		grpc.ForceServerCodecV2(wire.Codec{Sent: s.dispatcher.metrics.sentBytes, Received: s.dispatcher.metrics.receivedBytes}),
		grpc.MaxRecvMsgSize(maxMessageBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		grpc.UnaryInterceptor(s.dispatcher.interceptUnary),
		grpc.StreamInterceptor(s.dispatcher.interceptStream),
	)...)
	if registerAdmin != nil {
		registerAdmin(g)
	}
	for name, service := range g.GetServiceInfo() {
		for _, m := range service.Methods {
			methods["/"+name+"/"+m.Name] = admission.Method{RootOnly: true}
		}
	}
	for _, service := range s.services.describe(s.dispatcher) {
		g.RegisterService(service, nil)
		for _, m := range service.Streams { // a stream moves to the pool of sessions at once
			methods["/"+service.ServiceName+"/"+m.StreamName] = admission.Method{Urgent: m.ServerStreams}
		}
	}
	healthpb.RegisterHealthServer(g, s.health)
	return g
}

// interceptUnary and interceptStream authorize calls of the generated services (see
// generatedCaller). gRPC also passes the calls of our own handlers to interceptStream,
// which only calls them.
func (d *dispatcher) interceptUnary(ctx context.Context, r any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if _, err := generatedCaller(ctx, info.FullMethod); err != nil {
		return nil, err
	}
	response, err := handle(ctx, r)
	return response, clientError(d.log, info.FullMethod, err)
}

func (d *dispatcher) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if srv == nil { // our own handlers have no receiver
		return handle(srv, ss)
	}
	from, err := generatedCaller(ss.Context(), info.FullMethod)
	if err != nil {
		return err
	}
	_, end, err := d.admission.OpenCall(ss.Context(), from, info.FullMethod == healthpb.Health_Watch_FullMethodName)
	if err != nil {
		return err
	}
	defer end()
	if info.IsClientStream {
		ss = receivingStream{ss}
	}
	if strings.HasPrefix(info.FullMethod, "/grpc.reflection.") {
		ss = reflectionStream{ss}
	}
	return clientError(d.log, info.FullMethod, d.streams.intercept(srv, ss, info, handle))
}

// receivingStream releases the requests that a generated handler has taken. In other generated
// calls, the single request stays charged to the memory budget, because the handler may keep it.
type receivingStream struct{ grpc.ServerStream }

func (r receivingStream) RecvMsg(m any) error {
	err := r.ServerStream.RecvMsg(m)
	if err == nil {
		budget.CallOf(r.Context()).Received(wire.Size(m))
	}
	return err
}

// streamWithContext is a stream whose context the server can cancel.
type streamWithContext struct {
	grpc.ServerStream
	ctx context.Context
}

func (w streamWithContext) Context() context.Context { return w.ctx }

func (s *Server) newNetworkServer(maxMessageBytes int) *grpc.Server {
	workers := cmp.Or(s.config.StreamWorkers, defaultStreamWorkers)
	options := []grpc.ServerOption{grpc.NumStreamWorkers(workers)}
	g := s.newGRPC(maxMessageBytes, nil, append(options, s.config.NetworkOptions...)...)
	registerPartialStatus(g, s.dispatcher, s.config.PartialStatus)
	return g
}

func (s *Server) newSocketServer(maxMessageBytes int) *grpc.Server {
	workers := grpc.NumStreamWorkers(cmp.Or(s.config.StreamWorkers, socketStreamWorkers))
	g := s.newGRPC(maxMessageBytes, s.config.RegisterAdmin, workers)
	registerReflection(g)
	return g
}
