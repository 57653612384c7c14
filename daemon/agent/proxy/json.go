// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"io"
	"math"
	"net"
	"net/http"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
)

// Each HTTP connection of a client has a gRPC connection to the proxy within this process:
//
//	client ── HTTP ── jsonapi ── JSONConn ── pipe ── Proxy ── member
//
// So JSON has the namespace, the shared watches and the failover of gRPC.

const (
	// MaxJSONBytes limits a JSON request. base64 makes values a third longer.
	MaxJSONBytes = 2 * maxRequestBytes

	// jsonResponseCopies are in memory while a response is encoded, besides those of the proxy.
	jsonResponseCopies = 4
	// freeJSONBytes of a request's memory are covered by that of its connection.
	freeJSONBytes = 16 << 10
	// pipeBufferBytes is the size of gRPC's buffers. A pipe costs no system calls.
	pipeBufferBytes = 4 << 10
)

// responseCharge returns what a unary response must reserve. As JSON, that includes the copies
// of its exchange, which counts them only when they exist.
func responseCharge(size int64, asJSON bool) int64 {
	if !asJSON || size <= smallResponseBytes {
		return size
	}
	return (1 + jsonResponseCopies) * size
}

// JSONConn carries the JSON requests of one HTTP connection to a proxy.
type JSONConn struct {
	conn   *grpc.ClientConn
	memory *budget.Account
	proxy  *Proxy
}

// ConnectJSON returns the JSONConn of a client's connection, which it closes if the client
// does not read. handOff gives a connection to a listener of [Proxy.Serve].
func (p *Proxy) ConnectJSON(client net.Conn, handOff func(net.Conn)) (*JSONConn, error) {
	conn, err := grpc.NewClient("passthrough:///json", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			handOff(jsonPipe{far, client})
			return near, nil
		}),
		grpc.WithStaticStreamWindowSize(requestWindow), grpc.WithStaticConnWindowSize(16*requestWindow),
		grpc.WithReadBufferSize(pipeBufferBytes), grpc.WithWriteBufferSize(pipeBufferBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
	)
	if err != nil {
		return nil, err
	}
	c := &JSONConn{conn, p.connect(), p}
	c.memory.OnStall(func() { _ = client.Close() }) // its client reconnects
	return c, nil
}

// Stale reports whether the proxy was closed. The client must then connect again.
func (c *JSONConn) Stale() bool { return c.proxy.lifetime.Err() != nil }

// Begin returns the exchange of a request.
func (c *JSONConn) Begin(r *http.Request) jsonapi.Exchange {
	return &exchange{ReadCloser: r.Body, conn: c.conn, memory: c.memory.Part(), most: freeJSONBytes}
}

// Close cancels the running calls.
func (c *JSONConn) Close() {
	_ = c.conn.Close() // both ends are in this process
	c.memory.Close()
}

// jsonPipe is the proxy's end of a JSONConn. It has the addresses of the client's connection.
type jsonPipe struct {
	net.Conn
	client net.Conn
}

// jsonAddr marks the calls whose responses become JSON.
type jsonAddr struct{ net.Addr }

func (p jsonPipe) LocalAddr() net.Addr  { return jsonAddr{p.client.LocalAddr()} }
func (p jsonPipe) RemoteAddr() net.Addr { return p.client.RemoteAddr() }

// exchange counts the memory that one HTTP request needs for its JSON.
type exchange struct {
	io.ReadCloser
	conn   *grpc.ClientConn
	memory *budget.Account

	mu      sync.Mutex // guards the fields below
	pending int64      // the memory for what was read and not yet decoded
	most    int64      // the maximum of pending, which stays reserved because buffers do not shrink
	refusal error
}

func (e *exchange) Read(b []byte) (int, error) {
	n, err := e.ReadCloser.Read(b)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pending += jsonapi.DecodedBytes(b[:n])
	if e.pending <= e.most {
		return n, err
	}
	if !e.memory.Take(budget.Requests, budget.RankOf(e.pending), e.pending-e.most) {
		e.refusal = errMessageMemory
		return 0, e.refusal
	}
	e.most = e.pending
	return n, err
}

func (e *exchange) Decoded() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pending = 0
}

func (e *exchange) Refused() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.refusal
}

func (e *exchange) End() { e.memory.Close() }

func (e *exchange) Invoke(ctx context.Context, method string, request, response any, o ...grpc.CallOption) error {
	err := e.conn.Invoke(ctx, method, request, response, o...)
	if err == nil {
		e.count(response)
	}
	return err
}

// count charges the copies of a response, and returns the charge. That memory is in use
// already, so counting it never waits, but other calls will. A client that gets a response
// has read the previous one.
func (e *exchange) count(response any) (charge int64) {
	e.memory.Progress(budget.Responses)
	if size := proto.Size(response.(proto.Message)); size > smallResponseBytes {
		charge = jsonResponseCopies * int64(size)
	}
	e.memory.Force(budget.Responses, charge)
	return charge
}

func (e *exchange) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := e.conn.NewStream(ctx, d, method, o...)
	if err != nil {
		return nil, err
	}
	return &jsonStream{ClientStream: stream, exchange: e}, nil
}

// jsonStream counts a response until the next one is asked for.
type jsonStream struct {
	grpc.ClientStream
	exchange *exchange
	charge   int64
	ended    error // the stream's status, if it has ended without a response
}

// Header refuses the whole request if the stream is unavailable before its first response. The
// error then has the form of a unary call's, as when etcd's gateway cannot open a stream.
// Patroni does not find the code in the other form, and would not retry its keep-alive.
func (s *jsonStream) Header() (metadata.MD, error) {
	header, err := s.ClientStream.Header()
	if header != nil || err != nil {
		return header, err
	}
	s.ended = s.ClientStream.RecvMsg(nil) // without a header there is no message
	if status.Code(s.ended) == codes.Unavailable {
		s.exchange.mu.Lock()
		defer s.exchange.mu.Unlock()
		s.exchange.refusal = s.ended
	}
	return nil, nil
}

func (s *jsonStream) RecvMsg(m any) error {
	if s.ended != nil {
		return s.ended
	}
	s.exchange.memory.Give(budget.Responses, s.charge)
	s.charge = 0
	err := s.ClientStream.RecvMsg(m)
	if err == nil {
		s.charge = s.exchange.count(m)
	}
	return err
}
