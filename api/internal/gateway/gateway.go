// SPDX-License-Identifier: Apache-2.0

// Package gateway serves etcd's JSON API over HTTP and websockets, by calling the gRPC
// server over in-process connections.
//
// The invariant: each identity has its own connection, which carries the identity as
// a client's connection does. So an HTTP request has exactly its caller's permissions,
// whatever its headers say.
//
// Neighbours: listener puts the peer in the request's context and accepts the
// in-process connections; admission counts request bodies and responses.
package gateway

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"sync"

	"github.com/gorilla/websocket"
	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/recipe"
	"github.com/cleatd/cleat/state"
)

// Gateway is an [http.Handler]. Its methods may be called concurrently.
type Gateway struct {
	admission *admission.Controller
	mux       *runtime.ServeMux
	handOff   func(*admission.Conn) // to the gRPC server
	maxBytes  func() int64          // of a JSON request

	// lifetime is canceled when Close cuts off the remaining websockets.
	lifetime    context.Context
	endLifetime context.CancelFunc
	websockets  sync.WaitGroup // running websockets; added to under mu, until closed

	mu     sync.Mutex // guards conns and closed
	conns  map[state.Identity]*identityConn
	closed bool
}

type identityConn struct {
	*grpc.ClientConn
	requests int // running HTTP requests; guarded by Gateway.mu
}

// streamWindow is what the gateway buffers of a stream whose client does not read.
const streamWindow = 64 << 10

const maxIdleConns = 64

// New returns a gateway that connects to the gRPC server through
// handOff. maxBytes returns the current limit of a JSON request.
func New(handOff func(*admission.Conn), maxBytes func() int64, a *admission.Controller) (*Gateway, error) {
	g := &Gateway{handOff: handOff, admission: a, maxBytes: maxBytes, conns: make(map[state.Identity]*identityConn)}
	g.lifetime, g.endLifetime = context.WithCancel(context.Background())
	// etcd's options: field names as in the .proto, zero values omitted, 64-bit
	// numbers as strings, unknown fields ignored.
	g.mux = runtime.NewServeMux(runtime.WithMarshalerOption(runtime.MIMEWildcard, &runtime.HTTPBodyMarshaler{
		Marshaler: boundedJSON{&runtime.JSONPb{
			MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
			UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
		}, g.maxBytes},
	}), runtime.WithErrorHandler(writeError), runtime.WithStreamErrorHandler(streamErrorStatus),
		runtime.WithLegacyHeaderMatching()) // as in etcd, the headers Grpc-Metadata-* carry a token or require a leader
	ctx := context.Background() // only passed on by the registrations
	err := errors.Join(
		gw.RegisterKVHandlerClient(ctx, g.mux, pb.NewKVClient(router{})),
		gw.RegisterWatchHandlerClient(ctx, g.mux, pb.NewWatchClient(router{})),
		gw.RegisterLeaseHandlerClient(ctx, g.mux, pb.NewLeaseClient(router{})),
		gw.RegisterClusterHandlerClient(ctx, g.mux, pb.NewClusterClient(router{})),
		gw.RegisterMaintenanceHandlerClient(ctx, g.mux, pb.NewMaintenanceClient(router{})),
		gw.RegisterAuthHandlerClient(ctx, g.mux, pb.NewAuthClient(router{})),
		recipe.RegisterLockHandlerClient(ctx, g.mux, recipe.NewLockClient(router{})),
		recipe.RegisterElectionHandlerClient(ctx, g.mux, recipe.NewElectionClient(router{})),
	)
	return g, err
}

// writeError reports a body that there was no memory for as that, and not as
// invalid JSON.
func writeError(ctx context.Context, mux *runtime.ServeMux, m runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error) {
	if body := admission.BodyOf(r.Context()); body != nil {
		err = cmp.Or(body.Refused(), err)
	}
	runtime.DefaultHTTPErrorHandler(ctx, mux, m, w, r, withoutDetails(err))
}

// streamErrorStatus returns the status that follows the last message of a failed stream.
func streamErrorStatus(_ context.Context, err error) *status.Status {
	return status.Convert(withoutDetails(err))
}

// withoutDetails removes the typed reason from a gRPC error. The gateway would print it as a
// field of the JSON error, which has only a code and a message in etcd.
func withoutDetails(err error) error {
	s := status.Convert(err)
	if len(s.Details()) == 0 {
		return err
	}
	return status.Error(s.Code(), s.Message())
}

// ServeHTTP serves the paths below /v3/.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	from, err := admission.HTTPPeerOf(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	c, err := g.acquire(from)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	defer g.release(from.Identity, c)
	if websocket.IsWebSocketUpgrade(r) {
		g.serveWebsocket(w, r, from, c)
		return
	}
	g.forward(w, r, from, c)
}

// forward calls the gRPC method of an HTTP request over its peer's connection.
func (g *Gateway) forward(w http.ResponseWriter, r *http.Request, from *admission.Peer, c *identityConn) {
	switch r.URL.Path {
	case "/v3/watch", "/v3/lease/keepalive":
		// The client may still be sending when the response starts, so only the
		// single messages are limited (see boundedJSON).
		_ = http.NewResponseController(w).EnableFullDuplex() // if unsupported, the request is read to its end first
	default:
		r.Body = http.MaxBytesReader(w, r.Body, g.maxBytes())
	}
	r, memory := admission.MeterBody(r, from)
	defer memory.Close()
	peerKey, done := g.admission.Forward(from)
	defer done()
	g.mux.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), routeKey{}, &route{peerKey, c, memory})))
}

// countedStream counts a large response like one of a watch, until the next one is
// asked for: an HTTP client that does not read leaves it in the gateway.
type countedStream struct {
	grpc.ClientStream
	memory *admission.Holding
}

func (s countedStream) RecvMsg(m any) error {
	s.memory.ReleaseStreamedJSON()
	err := s.ClientStream.RecvMsg(m)
	if message, ok := m.(proto.Message); ok && err == nil {
		s.memory.CountStreamedJSON(proto.Size(message))
	}
	return err
}

// boundedJSON limits the size of each message of a request stream, since it
// decodes a message only when it is complete. A message over the limit closes the
// stream; earlier ones are served.
type boundedJSON struct {
	*runtime.JSONPb
	maxBytes func() int64
}

func (m boundedJSON) NewDecoder(r io.Reader) runtime.Decoder {
	bounded := &io.LimitedReader{R: r}
	whole := m.JSONPb.NewDecoder(bounded)
	return runtime.DecoderFunc(func(v any) error {
		bounded.N = m.maxBytes() + 1 // one more than the limit of a request body, whose own error comes first
		err := whole.Decode(v)
		if body, metered := r.(*admission.Body); metered {
			body.Decoded()
		}
		return err
	})
}

// acquire returns the caller's connection. It stays open until release.
func (g *Gateway) acquire(from *admission.Peer) (*identityConn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return nil, admission.ErrStopping
	}
	if l := g.conns[from.Identity]; l != nil {
		l.requests++
		return l, nil
	}
	c, err := grpc.NewClient("passthrough:///gateway",
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			g.handOff(&admission.Conn{Conn: far, Peer: g.admission.GatewayPeer(from.Identity)})
			return near, nil
		}),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(admission.RequestWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
	)
	if err != nil {
		return nil, err
	}
	l := &identityConn{c, 1}
	g.conns[from.Identity] = l
	return l, nil
}

func (g *Gateway) release(id state.Identity, c *identityConn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	c.requests--
	if c.requests == 0 && len(g.conns) > maxIdleConns {
		delete(g.conns, id)
		_ = c.Close() // no request uses it
	}
}

// Requests returns the number of running HTTP requests of each identity that has any.
func (g *Gateway) Requests() map[state.Identity]int {
	g.mu.Lock()
	defer g.mu.Unlock()
	running := make(map[state.Identity]int)
	for id, c := range g.conns {
		if c.requests > 0 {
			running[id] = c.requests
		}
	}
	return running
}

// Close waits for the websockets to finish, cuts off those that are left when ctx
// is done, and closes the connections. All other HTTP requests must have finished.
func (g *Gateway) Close(ctx context.Context) {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	defer context.AfterFunc(ctx, g.cutOff)()
	g.websockets.Wait()
	g.cutOff()
}

// cutOff closes the websockets and the connections, which cancels the calls on them.
func (g *Gateway) cutOff() {
	g.endLifetime()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.conns {
		_ = c.Close() // both ends are in this process
	}
	clear(g.conns)
}

// route is what the gRPC calls of one HTTP request need. The generated handlers pass on
// only the request's context, so forward puts it there.
type route struct {
	peerKey string // of admission.Controller.Forward
	conn    *identityConn
	memory  *admission.Holding
}

type routeKey struct{}

// router is the connection of the generated clients. It sends each call by its route.
type router struct{}

func (router) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	r := ctx.Value(routeKey{}).(*route)
	err := r.conn.Invoke(admission.WithForwardedPeer(ctx, r.peerKey), method, request, response, opts...)
	if message, ok := response.(proto.Message); ok && err == nil {
		r.memory.CountJSON(proto.Size(message))
	}
	return err
}

func (router) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	r := ctx.Value(routeKey{}).(*route)
	stream, err := r.conn.NewStream(admission.WithForwardedPeer(ctx, r.peerKey), desc, method, opts...)
	if err != nil {
		return nil, err
	}
	return countedStream{stream, r.memory}, nil
}
