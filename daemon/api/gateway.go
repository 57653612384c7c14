// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"math"
	"net"
	"net/http"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
	"github.com/cleatd/cleat/internal/state"
)

// The gateway serves etcd's JSON API at a member, by calling the gRPC server over
// in-process connections.
//
// The invariant: each identity has its own connection, which carries the identity as
// a client's connection does. So an HTTP request has exactly its caller's permissions,
// whatever its headers say.
//
// Neighbours: jsonapi translates the requests; listener puts the peer in the request's
// context and accepts the in-process connections; admission counts request bodies and
// responses.

// jsonGateway is an [http.Handler]. Its methods may be called concurrently.
type jsonGateway struct {
	admission *admission.Controller
	json      *jsonapi.Server
	handOff   func(*admission.Conn) // to the gRPC server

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

// newJSONGateway returns a gateway that connects to the gRPC server through
// handOff. maxBytes returns the current limit of a JSON request.
func newJSONGateway(
	handOff func(*admission.Conn), maxBytes func() int64, a *admission.Controller,
) (*jsonGateway, error) {
	json, err := jsonapi.New(maxBytes)
	return &jsonGateway{handOff: handOff, admission: a, json: json, conns: make(map[state.Identity]*identityConn)}, err
}

// ServeHTTP serves the paths below /v3/ and /v3beta/.
func (g *jsonGateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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
	g.json.Serve(w, r, func(r *http.Request) jsonapi.Exchange {
		r, memory := admission.MeterBody(r, from)
		peerKey, done := g.admission.Forward(from)
		return &exchange{admission.BodyOf(r.Context()), peerKey, done, c, memory}
	})
}

// exchange sends the gRPC calls of one HTTP request over its peer's connection.
type exchange struct {
	*admission.Body
	peerKey string // returned by admission.Controller.Forward
	done    func() // returned by admission.Controller.Forward
	conn    *identityConn
	memory  *admission.Holding
}

func (e *exchange) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	err := e.conn.Invoke(admission.WithForwardedPeer(ctx, e.peerKey), method, request, response, opts...)
	if message, ok := response.(proto.Message); ok && err == nil {
		e.memory.CountJSON(proto.Size(message))
	}
	return err
}

func (e *exchange) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := e.conn.NewStream(admission.WithForwardedPeer(ctx, e.peerKey), desc, method, opts...)
	if err != nil {
		return nil, err
	}
	return countedStream{stream, e.memory}, nil
}

func (e *exchange) End() {
	e.done()
	e.memory.Close()
}

// countedStream charges a large response to the memory budget like a watch response, until the next
// response is requested: an HTTP client that does not read leaves it in the gateway.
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

// acquire returns the caller's connection. It stays open until release.
func (g *jsonGateway) acquire(from *admission.Peer) (*identityConn, error) {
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

func (g *jsonGateway) release(id state.Identity, c *identityConn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	c.requests--
	if c.requests == 0 && len(g.conns) > maxIdleConns {
		delete(g.conns, id)
		_ = c.Close() // no request uses it
	}
}

// Requests returns the number of running HTTP requests of each identity that has any.
func (g *jsonGateway) Requests() map[state.Identity]int {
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
func (g *jsonGateway) Close(ctx context.Context) {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	defer context.AfterFunc(ctx, g.cutOff)()
	g.json.Close(ctx)
	g.cutOff()
}

// cutOff closes the connections, which cancels the calls on them.
func (g *jsonGateway) cutOff() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.conns {
		_ = c.Close() // both ends are in this process
	}
	clear(g.conns)
}
