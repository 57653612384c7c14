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
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// Conn is a connection whose peer is known. Closing it releases what its
// requests had reserved.
type Conn struct {
	net.Conn
	Peer     *Peer
	OnServed func() // called when a server accepts it or it is closed; may be called twice; may be nil
	OnClose  func() // called when it is closed; may be called twice; may be nil

	drainable   *budget.Drainable          // wraps Conn if a gRPC server has it; set before the first write
	timer       atomic.Pointer[time.Timer] // see after
	largestRead int                        // only the reader uses it
}

// connUsage is what one connection has reserved.
type connUsage struct {
	admission *Controller
	memory    *budget.Account
	// copies is the number of copies of a response in memory on its way to the caller: one, but
	// several for the gateway, which decodes it and encodes it as JSON.
	copies  int64
	sending *semaphore.Weighted // bytes of the large requests that the connection is uploading; see upload.go

	open  atomic.Bool                  // the connection is counted in Controller.conns
	meter atomic.Pointer[budget.Meter] // nil until a gRPC server has the connection
	slots atomic.Int64                 // the number of slots that the connection's reads hold

	draining atomic.Bool
}

// AddConn counts a connection until it is closed. gRPC servers call it themselves. A connection
// that the pool of sessions has no room for becomes a guest, or is closed. The local
// administrator's is always admitted.
func (a *Controller) AddConn(c *Conn) {
	if memory := c.Peer.usage.memory; c.Peer.Identity.Root || c.Peer.gateway {
		memory.Force(budget.Sessions, connBytes)
	} else if !memory.Take(budget.Sessions, budget.Small, connBytes) {
		a.shed.count(shedConns)
		if !c.admitGuest() {
			_ = c.Close() // nothing was read from it
			return
		}
	}
	if !c.Peer.gateway { // it stands for many clients, whose own connections count what they do not read
		c.Peer.usage.memory.OnStall(func() {
			a.shed.count(shedStalled)
			_ = c.Close() // its client reconnects
		})
	}
	a.conns.Add(1)
	c.Peer.usage.open.Store(true)
}

// CloseStalled is [budget.Budget.CloseStalled].
func (a *Controller) CloseStalled(timeout time.Duration) (scarce bool) {
	return a.memory.CloseStalled(timeout)
}

// progressBytes is how much of a write to an HTTP client counts as progress. gRPC's
// writes are small anyway.
const progressBytes = 32 << 10

// writeBufferBytes is gRPC's write buffer. A connection takes one from a pool while it has
// something to send, so during a fan-out all connections have one.
const writeBufferBytes = 32 << 10

// largeWriteBytes is the memory of a write of several TLS records: gRPC's buffer, and its
// encrypted copy. A client that does not read keeps both. They count only during the write,
// because as a part of connBytes they would triple the charge of every idle connection.
const largeWriteBytes = 2 * writeBufferBytes

// Write counts as progress for all events of the connection, because one stalled stream must
// not end the others of an agent. It yields the CPU while large responses are sent: TLS and
// the kernel take as much of it as reading does.
func (c *Conn) Write(b []byte) (written int, err error) {
	u, size := c.Peer.usage, progressBytes
	meter := u.meter.Load()
	if meter != nil {
		meter.Sent(b)
		defer meter.Written()
		size = max(len(b), size)
		if len(b) > recordBytes && c.Peer.Remote != "" && !c.Peer.gateway {
			u.admission.largeWrites.Add(1)
			defer u.admission.largeWrites.Add(-1)
			u.memory.Overdraw(budget.Sessions, budget.Small, largeWriteBytes)
			defer u.memory.Give(budget.Sessions, largeWriteBytes)
		}
	}
	out := c.Conn
	if c.drainable != nil {
		out = c.drainable
	}
	for piece := range slices.Chunk(b, size) {
		n, err := out.Write(piece)
		written += n
		if err != nil {
			return written, err
		}
		if meter == nil { // the gateway releases a response only when all of it is written
			u.memory.Progress(budget.Responses)
			u.memory.Progress(budget.Oversize)
		}
		u.memory.Progress(budget.Events)
		if u.slots.Load() > 0 {
			runtime.Gosched()
		}
	}
	return written, nil
}

func (c *Conn) Read(b []byte) (int, error) {
	u := c.Peer.usage
	meter := u.meter.Load()
	if meter == nil { // HTTP bodies are counted by Body
		n, err := c.Conn.Read(b)
		c.countBuffers(n)
		return n, err
	}
	n, err := meter.Read(b)
	c.countBuffers(n)
	if errors.Is(err, budget.ErrStalled) {
		u.admission.shed.count(shedPartial)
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
	u := c.Peer.usage
	u.memory.Close()
	if timer := c.timer.Load(); timer != nil {
		timer.Stop()
	}
	if meter := u.meter.Load(); meter != nil {
		meter.Close()
	}
	if u.open.Swap(false) {
		u.admission.conns.Add(-1)
	}
	return err
}

// acceptedCredentials are the transport credentials of our gRPC servers. The
// listener has done the handshake and stored its result in the connection.
type acceptedCredentials struct{ admission *Controller }

// socketReadBytes is the read buffer of a connection to the Unix socket. TLS has its own.
const socketReadBytes = 32 << 10

var errNotAccepted = errors.New("api: connection was not accepted by a listener of this server")

func (a acceptedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := raw.(*Conn)
	if !ok {
		return nil, nil, errNotAccepted
	}
	var from io.Reader = c.Conn
	if c.Peer.Remote == "" {
		from = bufio.NewReaderSize(from, socketReadBytes)
	}
	c.Peer.usage.meter.Store(budget.NewServerMeter(from))
	c.drainable = &budget.Drainable{Conn: c.Conn}
	a.admission.AddConn(c)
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
