// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"net"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/backoff"
)

// readBufferBytes is the size of the buffer below a meter, which makes gRPC's own unnecessary.
const readBufferBytes = 8 << 10

// meteredConn is a connection of a client or to a member, whose frames a meter follows.
type meteredConn struct {
	net.Conn
	meter  *budget.Meter
	memory *budget.Account // of a client's connection; nil for one to a member
}

// meteredListener gives each connection a meter and an account.
type meteredListener struct {
	net.Listener
	proxy *Proxy
}

func (l meteredListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	metered := &meteredConn{c, budget.NewServerMeter(bufio.NewReaderSize(c, readBufferBytes)), l.proxy.connect()}
	metered.memory.OnStall(func() { _ = metered.Close() }) // its client reconnects
	return metered, nil
}

// closeStalled closes the connections whose unread responses keep others waiting, until the
// proxy is closed.
func (p *Proxy) closeStalled() {
	for range backoff.Ticks(p.lifetime, budget.StallTimeout/6) {
		p.budget.pools.CloseStalled(budget.StallTimeout)
	}
}

// meterAddr leads from the context of a call to its connection.
type meterAddr struct {
	net.Addr
	conn *meteredConn
}

func (c *meteredConn) LocalAddr() net.Addr { return meterAddr{c.Conn.LocalAddr(), c} }

func (c *meteredConn) Read(b []byte) (int, error) { return c.meter.Read(b) }

func (c *meteredConn) Write(b []byte) (int, error) {
	c.meter.Sent(b)
	defer c.meter.Written()
	n, err := c.Conn.Write(b)
	if c.memory == nil {
		return n, err
	}
	c.memory.Progress(budget.Responses)
	c.memory.Progress(budget.Events)
	c.memory.Progress(budget.Oversize)
	if err != nil {
		_ = c.Close() // gRPC leaves that to its reader, which may wait for the refusal of a client's call
	}
	return n, err
}

func (c *meteredConn) Close() error {
	c.meter.Close()
	if c.memory != nil {
		c.memory.Close()
	}
	return c.Conn.Close()
}

type callKey struct{}

// admitCall runs in gRPC's reader, before a call has a goroutine.
func (p *Proxy) admitCall(ctx context.Context, info *tap.Info) (context.Context, error) {
	from, ok := peer.FromContext(ctx)
	if !ok {
		return ctx, status.Error(codes.Internal, "cleat: the call has no connection")
	}
	conn := from.LocalAddr.(meterAddr).conn
	c, err := newCall(ctx, p.budget, conn.memory, info)
	if err != nil {
		return ctx, err
	}
	c.local = conn.Conn.LocalAddr()
	conn.meter.Add(c)
	return context.WithValue(ctx, callKey{}, c), nil
}
