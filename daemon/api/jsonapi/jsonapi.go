// SPDX-License-Identifier: Apache-2.0

// Package jsonapi translates etcd's JSON API, over HTTP and websockets, into gRPC calls.
//
// The invariant: all calls of an HTTP request go through its [Exchange], so the server that
// provides it decides who the caller is, and counts the request's memory.
//
// Neighbours: daemon/api serves it at a member, and daemon/agent/proxy at an agent.
package jsonapi

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"

	"github.com/gorilla/websocket"
	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// Server translates requests. Its methods may be called concurrently.
type Server struct {
	mux      *runtime.ServeMux
	maxBytes func() int64 // the size limit of a JSON request

	// lifetime is canceled when Close cuts off the remaining websockets.
	lifetime    context.Context
	endLifetime context.CancelFunc
	websockets  sync.WaitGroup // running websockets; added to under mu, until closed

	mu     sync.Mutex // guards closed
	closed bool
}

// Exchange connects one HTTP request to a gRPC server.
type Exchange interface {
	grpc.ClientConnInterface
	io.ReadCloser // the request's body

	// Decoded is called after each message of the body.
	Decoded()
	// Refused returns nil, or a status that replaces the response, such as that with which Read
	// has failed for lack of memory.
	Refused() error
	// End is called when the response is complete.
	End()
}

// New returns a server. maxBytes returns the current limit of a JSON request.
func New(maxBytes func() int64) (*Server, error) {
	s := &Server{maxBytes: maxBytes}
	s.lifetime, s.endLifetime = context.WithCancel(context.Background())
	// etcd's options: field names as in the .proto, zero values omitted, 64-bit
	// numbers as strings, unknown fields ignored.
	s.mux = runtime.NewServeMux(runtime.WithMarshalerOption(runtime.MIMEWildcard, &runtime.HTTPBodyMarshaler{
		Marshaler: boundedJSON{&runtime.JSONPb{
			MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
			UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
		}, maxBytes},
	}), runtime.WithErrorHandler(writeError), runtime.WithStreamErrorHandler(streamErrorStatus), runtime.WithForwardResponseOption(refuseStream),
		runtime.WithLegacyHeaderMatching()) // as in etcd, the headers Grpc-Metadata-* carry a token or require a leader
	ctx := context.Background() // only passed on by the registrations
	err := errors.Join(
		gw.RegisterKVHandlerClient(ctx, s.mux, pb.NewKVClient(router{})),
		gw.RegisterWatchHandlerClient(ctx, s.mux, pb.NewWatchClient(router{})),
		gw.RegisterLeaseHandlerClient(ctx, s.mux, pb.NewLeaseClient(router{})),
		gw.RegisterClusterHandlerClient(ctx, s.mux, pb.NewClusterClient(router{})),
		gw.RegisterMaintenanceHandlerClient(ctx, s.mux, pb.NewMaintenanceClient(router{})),
		gw.RegisterAuthHandlerClient(ctx, s.mux, pb.NewAuthClient(router{})),
		recipe.RegisterLockHandlerClient(ctx, s.mux, recipe.NewLockClient(router{})),
		recipe.RegisterElectionHandlerClient(ctx, s.mux, recipe.NewElectionClient(router{})),
	)
	return s, err
}

// writeError reports a body that there was no memory for as that, and not as
// invalid JSON.
func writeError(ctx context.Context, mux *runtime.ServeMux, m runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error) {
	err = cmp.Or(exchangeOf(r.Context()).Refused(), err)
	runtime.DefaultHTTPErrorHandler(ctx, mux, m, w, r, withoutDetails(err))
}

// refuseStream is called without a message before the response of a stream begins.
func refuseStream(ctx context.Context, _ http.ResponseWriter, m proto.Message) error {
	if m != nil {
		return nil
	}
	return exchangeOf(ctx).Refused()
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

// Serve serves the paths below /v3/, and below /v3beta/ of etcd 3.3, as etcd still does.
// It calls begin at most once, with the request whose body the exchange reads.
func (s *Server) Serve(w http.ResponseWriter, r *http.Request, begin func(*http.Request) Exchange) {
	if rest, beta := strings.CutPrefix(r.URL.Path, "/v3beta/"); beta {
		r = r.Clone(r.Context())
		r.URL.Path, r.URL.RawPath = "/v3/"+rest, ""
	}
	if websocket.IsWebSocketUpgrade(r) {
		s.serveWebsocket(w, r, begin)
		return
	}
	s.forward(w, r, begin)
}

// forward calls the gRPC method of an HTTP request.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, begin func(*http.Request) Exchange) {
	switch r.URL.Path {
	case "/v3/watch", "/v3/lease/keepalive":
		// The client may still be sending when the response starts, so only the
		// single messages are limited (see boundedJSON).
		_ = http.NewResponseController(w).EnableFullDuplex() // if unsupported, the request is read to its end first
	default:
		r.Body = http.MaxBytesReader(w, r.Body, s.maxBytes())
	}
	e := begin(r)
	defer e.End()
	r = r.WithContext(context.WithValue(r.Context(), exchangeKey{}, e))
	r.Body = e
	s.mux.ServeHTTP(w, r)
}

// Close refuses new websockets, waits for the running ones, and cuts off those that are left
// when ctx is done.
func (s *Server) Close(ctx context.Context) {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	defer s.endLifetime()
	defer context.AfterFunc(ctx, s.endLifetime)()
	s.websockets.Wait()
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
		if e, ok := r.(Exchange); ok {
			e.Decoded()
		}
		return err
	})
}

// The generated handlers pass on only the request's context, so forward puts the exchange there.
type exchangeKey struct{}

func exchangeOf(ctx context.Context) Exchange { return ctx.Value(exchangeKey{}).(Exchange) }

// router is the connection of the generated clients. It sends each call through its exchange.
type router struct{}

func (router) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	return exchangeOf(ctx).Invoke(ctx, method, request, response, opts...)
}

func (router) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return exchangeOf(ctx).NewStream(ctx, desc, method, opts...)
}
