// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/state"
)

// caller is who opened a connection. The listener that accepted it decides this
// before it reads a request. A caller is immutable.
type caller struct {
	identity state.Identity
	// refusal is the response to every request of this caller. The listener
	// accepts a refused caller so that the refusal arrives in the protocol that
	// the caller speaks.
	refusal error
	usage   *connUsage

	// For the access log: the address on the network, and the user ID of the process at
	// the Unix socket, else -1. Requests over a connection of the gateway have their own.
	remote  string
	uid     int64
	gateway bool
}

// AuthType makes a caller gRPC's AuthInfo of a connection.
func (*caller) AuthType() string { return "cleat" }

var errNoCaller = status.Error(codes.Unauthenticated, "cleat: this connection has no caller")

// callerOf returns who sent the request of this context, or the refusal.
func callerOf(ctx context.Context) (*caller, error) {
	if p, known := peer.FromContext(ctx); known {
		if from, known := p.AuthInfo.(*caller); known {
			return from, from.refusal
		}
	}
	return httpCallerOf(ctx) // a gRPC request that came through net/http
}

type callerKey struct{}

// withCaller is the HTTP server's ConnContext hook: it puts a connection's
// caller in the context of its requests.
func withCaller(ctx context.Context, c net.Conn) context.Context {
	if admitted, ok := c.(*conn); ok {
		return context.WithValue(ctx, callerKey{}, admitted.caller)
	}
	return ctx
}

// httpCallerOf is callerOf for requests that came through net/http.
func httpCallerOf(ctx context.Context) (*caller, error) {
	from, known := ctx.Value(callerKey{}).(*caller)
	if !known {
		return nil, errNoCaller
	}
	return from, from.refusal
}

// conn is a connection whose caller is known. Closing it releases what its
// requests had reserved.
type conn struct {
	net.Conn
	caller     *caller
	grpcReader io.Reader // nil until a gRPC server has the connection
	onServed   func()    // called when a server accepts it or it is closed; may be called twice; may be nil
	onClose    func()    // called when it is closed; may be called twice; may be nil
}

// progressBytes is how much of a write to an HTTP client counts as progress. gRPC's
// writes are small anyway.
const progressBytes = 32 << 10

// Write records the progress of a connection that has large events to send.
func (c *conn) Write(b []byte) (written int, err error) {
	events := &c.caller.usage.events
	if events.held.Load() == 0 {
		return c.write(b)
	}
	size := progressBytes
	if c.grpcReader != nil {
		size = max(len(b), size)
	}
	for piece := range slices.Chunk(b, size) {
		n, err := c.write(piece)
		if written += n; err != nil {
			return written, err
		}
		events.progress.Store(time.Now().UnixNano())
	}
	return written, nil
}

// write yields the processor while large answers are sent: TLS and the kernel
// take as much of it as reading does.
func (c *conn) write(b []byte) (int, error) {
	if c.grpcReader != nil {
		c.caller.usage.calls.scanSent(b)
	}
	n, err := c.Conn.Write(b)
	if c.caller.usage.large.held.Load() > 0 {
		runtime.Gosched()
	}
	return n, err
}

func (c *conn) Close() error {
	err := c.Conn.Close()
	if c.onServed != nil {
		c.onServed()
	}
	if c.onClose != nil {
		c.onClose()
	}
	c.caller.usage.close()
	return err
}

// acceptedCredentials are the transport credentials of our gRPC servers. The
// listener has done the handshake and stored its result in the connection.
type acceptedCredentials struct{ admission *admission }

// socketReadBytes is the read buffer of a connection to the Unix socket.
const socketReadBytes = 32 << 10

var errNotAccepted = errors.New("api: connection was not accepted by a listener of this server")

func (a acceptedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := raw.(*conn)
	if !ok {
		return nil, nil, errNotAccepted
	}
	a.admission.addConn(c)
	c.grpcReader = c.Conn
	if c.caller.usage.requests.shared == &a.admission.socket { // TLS has a buffer of its own
		c.grpcReader = bufio.NewReaderSize(c.Conn, socketReadBytes)
	}
	if c.onServed != nil {
		c.onServed()
	}
	return c, c.caller, nil
}

func (acceptedCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("api: these credentials are for servers only")
}

func (acceptedCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "cleat"}
}

func (a acceptedCredentials) Clone() credentials.TransportCredentials { return a }
func (acceptedCredentials) OverrideServerName(string) error           { return nil }
