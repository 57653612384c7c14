// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"context"
	"net"
)

// Until returns a listener whose connections are closed when ctx is done. A gRPC server
// needs it to stop in time: Stop waits for clients that have not finished their handshake.
func Until(ctx context.Context, l net.Listener) net.Listener { return untilListener{l, ctx} }

type untilListener struct {
	net.Listener
	lifetime context.Context
}

func (l untilListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &untilConn{c, context.AfterFunc(l.lifetime, func() { _ = c.Close() })}, nil // its reader gets the error
}

type untilConn struct {
	net.Conn
	unhook func() bool
}

func (c *untilConn) Close() error {
	c.unhook()
	return c.Conn.Close()
}
