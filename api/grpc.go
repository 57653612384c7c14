// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/internal/handoff"
	"github.com/cleatd/cleat/internal/tlsconn"
)

// grpcOverheadBytes is what gRPC accepts beyond MaxRequestBytes, as in etcd.
const grpcOverheadBytes = 512 << 10

// maxConcurrentStreams limits the streams and requests of one connection. An
// idle stream costs about 10 KB.
const maxConcurrentStreams = 16 << 10

// maxRequestHeaderBytes limits the headers of a request, and gRPC's metadata.
const maxRequestHeaderBytes = 64 << 10

// defaultStreamWorkers handle one request after another, so that their stacks have
// grown already: with a goroutine for each request, copying stacks took a
// quarter of the time of a get. Requests that find no free worker get their own
// goroutine. The garbage collector reads the stacks of idle workers, too: more of them
// delay everybody while it runs.
const defaultStreamWorkers = 256

// socketStreamWorkers are fewer, because only programs on this machine send requests
// to the Unix socket.
const socketStreamWorkers = 128

// newGRPC returns a gRPC server with etcd's services and the history, which
// accepts messages up to maxMessageBytes.
func (s *Server) newGRPC(maxMessageBytes int, options ...grpc.ServerOption) *grpc.Server {
	methods := make(admission.Methods)
	options = append(options, s.admission.ServerOptions(methods)...)
	g := grpc.NewServer(append(options,
		grpc.ForceServerCodecV2(wire.Codec{Sent: s.metrics.sentBytes, Received: s.metrics.receivedBytes}),
		grpc.MaxRecvMsgSize(maxMessageBytes),
		grpc.MaxHeaderListSize(maxRequestHeaderBytes),
		grpc.MaxSendMsgSize(math.MaxInt32),
		// Clients multiplex all their watches and requests over one connection
		// and rely on etcd having no limit. Streams beyond this one wait in the
		// client.
		grpc.MaxConcurrentStreams(maxConcurrentStreams),
		// etcd's defaults: a client that pings more often gets GOAWAY.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 2 * time.Hour, Timeout: 20 * time.Second}),
		// The listener has done the handshake; only the HTTP/2 preface is left.
		grpc.ConnectionTimeout(handshakeTimeout),
		// Handlers must end before Stop closes what they use.
		grpc.WaitForHandlers(true),
		grpc.UnaryInterceptor(s.interceptUnary),
		grpc.StreamInterceptor(s.interceptStream),
	)...)
	for _, service := range []*grpc.ServiceDesc{s.kv(), s.watch(), s.lease(), s.cluster(), s.maintenance(), s.auth(), s.lock(), s.election(), s.history()} {
		service.HandlerType = (*any)(nil)
		g.RegisterService(service, nil)
		methods.Add(service)
	}
	healthpb.RegisterHealthServer(g, s.health)
	return g
}

// interceptUnary and interceptStream authorize calls of the generated services:
// health and reflection, which every accepted caller may use, and the admin
// services, which only root may use. gRPC also passes the streams of our own
// handlers to interceptStream, which calls them.
func (s *Server) interceptUnary(ctx context.Context, r any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if _, err := authorizeIntercepted(ctx, info.FullMethod); err != nil {
		return nil, err
	}
	reply, err := handle(ctx, r)
	return reply, clientError(s.log, info.FullMethod, err)
}

func (s *Server) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if service, _, _ := strings.Cut(strings.TrimPrefix(info.FullMethod, "/"), "/"); strings.HasPrefix(service, "etcdserverpb.") || service == electionService || service == historyService {
		return handle(srv, ss)
	}
	from, err := authorizeIntercepted(ss.Context(), info.FullMethod)
	if err != nil {
		return err
	}
	held, err := s.admission.OpenCall(ss.Context(), from, 0)
	if err != nil {
		return err
	}
	defer admission.CallOf(ss.Context()).CloseAtEnd(held)
	ctx, end := s.streams.add(ss.Context(), false)
	defer end()
	if strings.HasPrefix(info.FullMethod, "/grpc.reflection.") {
		ss = reflectionStream{ss}
	}
	err = handle(srv, streamWithContext{ss, ctx})
	if cause := context.Cause(ctx); cause != nil && err != nil {
		err = cause
	}
	return clientError(s.log, info.FullMethod, err)
}

func authorizeIntercepted(ctx context.Context, rpc string) (*admission.Caller, error) {
	from, err := admission.CallerOf(ctx)
	if err != nil {
		return nil, err
	}
	switch rpc {
	case healthpb.Health_Check_FullMethodName, healthpb.Health_Watch_FullMethodName, healthpb.Health_List_FullMethodName,
		reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName, reflectionalpha.ServerReflection_ServerReflectionInfo_FullMethodName:
		return from, nil
	}
	if !from.Identity.Root {
		return nil, status.Error(codes.PermissionDenied, "cleat: only the administrator may do this: use the Unix socket as root")
	}
	return from, nil
}

// streamWithContext is a stream whose context the server can end.
type streamWithContext struct {
	grpc.ServerStream
	ctx context.Context
}

func (w streamWithContext) Context() context.Context { return w.ctx }

// serverHandle is a gRPC server with the listener that feeds it.
type serverHandle struct {
	*grpc.Server
	listener        *handoff.Listener
	maxMessageBytes int

	mu       sync.Mutex
	draining bool           // under mu: new connections go to another server
	closed   bool           // under mu: there is no other server
	pending  sync.WaitGroup // connections handed off and not yet accepted by gRPC; added to under mu until draining
}

func (s *Server) newNetworkServer(maxRequest int) *serverHandle {
	h := s.newServerHandle("grpc", maxRequest, defaultStreamWorkers, grpc.WriteBufferSize(tlsconn.MaxJoined))
	s.registerPartialStatus(h)
	return h
}

func (s *Server) newSocketServer(maxRequest int) *serverHandle {
	h := s.newServerHandle("grpc on the socket", maxRequest, socketStreamWorkers)
	if s.config.RegisterAdmin != nil {
		s.config.RegisterAdmin(h)
	}
	s.registerReflection(h.Server)
	return h
}

func (s *Server) newServerHandle(name string, maxRequest int, workers uint32, options ...grpc.ServerOption) *serverHandle {
	maxMessageBytes := maxRequest + grpcOverheadBytes
	options = append(options, grpc.NumStreamWorkers(cmp.Or(s.config.StreamWorkers, workers)))
	return &serverHandle{Server: s.newGRPC(maxMessageBytes, options...), listener: handoff.New(name), maxMessageBytes: maxMessageBytes}
}

// serveGRPC starts a gRPC server.
func (s *Server) serveGRPC(h *serverHandle) {
	s.group.Go(func() {
		if err := h.Serve(h.listener); !h.isDraining() {
			s.logServeError(h.listener.Addr().String(), err)
		}
	})
}

// replaceGRPC sends new connections to the next gRPC server and drains the
// current one.
func (s *Server) replaceGRPC(current *currentServer, next *serverHandle) {
	s.start()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return
	}
	s.serveGRPC(next)
	old := current.Swap(next)
	s.draining = append(s.draining, old)
	s.group.Go(func() {
		old.drain()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.draining = slices.DeleteFunc(s.draining, func(h *serverHandle) bool { return h == old })
	})
}

// drain sends GOAWAY to all connections and returns when the last has ended.
// gRPC would close connections that it has not accepted yet, so drain waits for
// them first.
func (h *serverHandle) drain() {
	h.mu.Lock()
	h.draining = true
	h.mu.Unlock()
	h.pending.Wait()
	h.GracefulStop()
}

// close is drain for a server that no other one replaces.
func (h *serverHandle) close() {
	h.mu.Lock()
	h.closed = true
	h.mu.Unlock()
	h.drain()
}

func (h *serverHandle) isDraining() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.draining
}

// handOff returns false if the connection must go to another server.
func (h *serverHandle) handOff(c *admission.Conn) bool {
	h.mu.Lock()
	if h.draining {
		closed := h.closed
		h.mu.Unlock()
		if closed {
			_ = c.Close() // only the gateway's own connections come this late
		}
		return closed
	}
	h.pending.Add(1)
	h.mu.Unlock()
	c.OnServed = sync.OnceFunc(h.pending.Done)
	h.listener.Give(c)
	return true
}

// currentServer is the gRPC server that gets new connections.
type currentServer struct{ atomic.Pointer[serverHandle] }

func (c *currentServer) handOff(accepted *admission.Conn) {
	for !c.Load().handOff(accepted) {
	}
}

// dispatchGRPC passes gRPC requests over HTTP/2 to the current gRPC server, and
// all others to next. One connection may carry both.
func dispatchGRPC(current func() *grpc.Server, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
			if from, err := admission.HTTPCallerOf(r.Context()); err == nil {
				var end func()
				r, end = admission.MeterGRPCBody(r, from) // gRPC reads the body whether or not its handler does
				defer end()
			}
			current().ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// replaceHTTPGRPC sends new requests to the next gRPC server. The current one
// finishes its own: it has no connections that would have to move.
func (s *Server) replaceHTTPGRPC(next *grpc.Server) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return
	}
	s.httpGRPC.Store(next)
	s.stopAfterHTTP(next)
}

// stopAfterHTTP stops a gRPC server once the HTTP server has ended, and waits
// for its handlers. GracefulStop panics on requests that came through net/http.
func (s *Server) stopAfterHTTP(g *grpc.Server) {
	s.group.Go(func() {
		<-s.lifetime.Done()
		g.Stop()
	})
}
