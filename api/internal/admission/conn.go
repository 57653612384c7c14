// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/tap"
)

// Conn is a connection whose peer is known. Closing it releases what its
// requests had reserved.
type Conn struct {
	net.Conn
	Peer       *Peer
	grpcReader io.Reader // nil until a gRPC server has the connection
	OnServed   func()    // called when a server accepts it or it is closed; may be called twice; may be nil
	OnClose    func()    // called when it is closed; may be called twice; may be nil
}

// progressBytes is how much of a write to an HTTP client counts as progress. gRPC's
// writes are small anyway.
const progressBytes = 32 << 10

// Write records the progress of a connection that has large events to send.
func (c *Conn) Write(b []byte) (written int, err error) {
	events := &c.Peer.usage.events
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

// write yields the CPU while large responses are sent: TLS and the kernel
// take as much of it as reading does.
func (c *Conn) write(b []byte) (int, error) {
	if c.grpcReader != nil {
		c.Peer.usage.calls.scanSent(b)
	}
	n, err := c.Conn.Write(b)
	if c.Peer.usage.large.held.Load() > 0 {
		runtime.Gosched()
	}
	return n, err
}

func (c *Conn) Close() error {
	err := c.Conn.Close()
	if c.OnServed != nil {
		c.OnServed()
	}
	if c.OnClose != nil {
		c.OnClose()
	}
	c.Peer.usage.close()
	return err
}

// Read passes what gRPC reads to the table. gRPC must not read ahead, or the table
// would not know which stream a new call is.
func (c *Conn) Read(b []byte) (int, error) {
	if c.grpcReader == nil { // HTTP bodies are counted by Body
		return c.Conn.Read(b)
	}
	n, err := c.grpcReader.Read(b)
	a, t := c.Peer.usage.admission, &c.Peer.usage.calls
	t.scan(b[:n], a.maxMessageBytes.Load())
	if t.backlog.held.Load() > 0 {
		if excess := a.backlog.used.Load() - a.backlog.limit.Load(); excess > 0 {
			a.closeLargest(excess, shedPartial, func(u *connUsage) int64 { return u.calls.backlog.held.Load() })
		}
	}
	return n, err
}

// ServerOptions returns the options without which the accounting of a gRPC server's
// calls would be wrong. The server accepts only a [Conn]. The caller fills methods
// before it serves.
func (a *Controller) ServerOptions(methods Methods) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			return a.trackCall(ctx, info, methods[info.FullMethodName])
		}),
		grpc.ReadBufferSize(0), // see Conn.Read
		grpc.Creds(acceptedCredentials{a}),
		grpc.InitialWindowSize(RequestWindow), grpc.InitialConnWindowSize(RequestWindow),
	}
}

// RequestWindow is how much of a request, and of all requests of a connection, may
// be in flight: one of the usual limit, and some room. With a fixed window gRPC does
// not estimate the bandwidth, for which it would send a ping with each lone request.
const RequestWindow = 2 << 20

// acceptedCredentials are the transport credentials of our gRPC servers. The
// listener has done the handshake and stored its result in the connection.
type acceptedCredentials struct{ admission *Controller }

// socketReadBytes is the read buffer of a connection to the Unix socket.
const socketReadBytes = 32 << 10

var errNotAccepted = errors.New("api: connection was not accepted by a listener of this server")

func (a acceptedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := raw.(*Conn)
	if !ok {
		return nil, nil, errNotAccepted
	}
	a.admission.AddConn(c)
	c.grpcReader = c.Conn
	if c.Peer.usage.requests.shared == &a.admission.socket { // TLS has a buffer of its own
		c.grpcReader = bufio.NewReaderSize(c.Conn, socketReadBytes)
	}
	if c.OnServed != nil {
		c.OnServed()
	}
	return c, c.Peer, nil
}

func (acceptedCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("api: these credentials are for servers only")
}

func (acceptedCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "cleat"}
}

func (a acceptedCredentials) Clone() credentials.TransportCredentials { return a }

func (acceptedCredentials) OverrideServerName(string) error { return nil }
