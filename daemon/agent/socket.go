// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/internal/accept"
)

const (
	// firstByteTimeout is how long a program may take to send something.
	firstByteTimeout = 10 * time.Second

	// The memory of a connection. One with HTTP/1.1 also has a request in flight, and its
	// own gRPC connection to the proxy.
	grpcConnBytes, httpConnBytes = 64 << 10, 256 << 10
	maxHeaderBytes               = 64 << 10
)

// caller is who has opened a connection. Servers get it as the remote address.
type caller struct {
	peer          *accept.Peer // nil: over TCP, where nobody knows
	name          string       // for messages
	rule          Rule
	administrator bool
	refusal       error
	overBudget    bool // set before a server gets the connection
}

func (*caller) Network() string  { return "agent" }
func (c *caller) String() string { return c.name }

type conn struct {
	net.Conn
	replay net.Conn // begins with the bytes that were read already; set before a server gets the connection
	caller *caller
	json   *proxy.JSONConn // of an HTTP connection that is not refused; set like replay
	open   context.Context // done after Close
	once   sync.Once
	closed func() // called once, by Close
}

func (c *conn) Read(p []byte) (int, error) { return c.replay.Read(p) }

func (c *conn) RemoteAddr() net.Addr { return c.caller }

func (c *conn) Close() error {
	defer c.once.Do(c.closed)
	return c.Conn.Close()
}

// ServeSocket serves a Unix socket. It returns nil when the listener is closed.
func (a *Agent) ServeSocket(l net.Listener) error {
	return a.serve(l, func(c net.Conn) (*caller, error) {
		p, err := accept.PeerOf(c)
		if err != nil {
			return nil, err
		}
		from := &caller{peer: &p, name: fmt.Sprintf("uid %d", p.UID), administrator: isAdministrator(p)}
		var found bool
		from.rule, found = a.ruleFor(from)
		if !found {
			from.refusal = refusal(p)
		}
		return from, nil
	})
}

// ServeLoopback serves a TCP listener whose callers all act as the user of
// Options.Loopback. It returns nil when the listener is closed.
func (a *Agent) ServeLoopback(l net.Listener) error {
	return a.serve(l, func(c net.Conn) (*caller, error) {
		from := &caller{name: c.RemoteAddr().String()}
		from.rule, _ = a.ruleFor(from)
		return from, nil
	})
}

// ruleFor returns the rule that holds for a caller now, or false.
func (a *Agent) ruleFor(c *caller) (Rule, bool) {
	if c.peer == nil {
		return Rule{User: a.loopback()}, true
	}
	return a.rules.For(*c.peer)
}

// Recheck closes the connections for which another rule holds now. Their programs connect
// again. Administrators keep theirs: one of them waits for the response to this change.
func (a *Agent) Recheck() {
	a.mu.Lock()
	open := slices.Collect(maps.Keys(a.conns))
	a.mu.Unlock()
	for _, c := range open {
		if now, found := a.ruleFor(c.caller); !c.caller.administrator && (now != c.caller.rule || found != (c.caller.refusal == nil)) {
			_ = c.Close() // a request that runs ends with an error
		}
	}
}

func (a *Agent) serve(l net.Listener, identify func(net.Conn) (*caller, error)) error {
	a.tasks.Add(1) // so that Close also waits for what is accepted here
	defer a.tasks.Done()
	defer l.Close()
	unhook := context.AfterFunc(a.lifetime, func() { _ = l.Close() })
	defer unhook()
	warn := func(err error) { a.log.Warn("accept failed", "address", l.Addr().String(), "cause", err) }
	for {
		switch c, err := accept.Next(a.lifetime, l, warn); {
		case err == nil:
			a.admit(c, identify)
		case errors.Is(err, net.ErrClosed) || a.lifetime.Err() != nil:
			return nil
		default:
			return err
		}
	}
}

// admit serves a connection in a goroutine of its own.
func (a *Agent) admit(raw net.Conn, identify func(net.Conn) (*caller, error)) {
	from, err := identify(raw)
	if err != nil {
		a.log.Warn("connection closed: unknown caller", "cause", err)
		_ = raw.Close() // it was not served
		return
	}
	kind := int64(accept.OverTCP)
	if from.peer != nil {
		kind = int64(from.peer.UID)
	}
	served, ok := a.limit.Add(kind)
	if !ok {
		a.log.Debug("connection closed: the user has too many that are idle", "caller", from.name)
		_ = raw.Close() // likewise
		return
	}
	open, end := context.WithCancel(context.Background())
	c := &conn{Conn: raw, caller: from, open: open}
	c.closed = func() {
		end()
		served()
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.conns, c)
	}
	a.mu.Lock()
	a.conns[c] = true
	a.mu.Unlock()
	a.tasks.Go(func() {
		http2, err := a.awaitProtocol(c)
		if err != nil {
			_ = c.Close() // the client sent nothing
			return
		}
		if from.refusal != nil {
			a.metrics.refused.Inc()
			a.log.Debug("caller refused", "cause", from.refusal)
			a.refuse(c, http2)
		} else if a.handOff(c, http2) {
			served()
		}
	})
}

// awaitProtocol waits for the first bytes.
func (a *Agent) awaitProtocol(c *conn) (http2 bool, err error) {
	_ = c.SetReadDeadline(time.Now().Add(firstByteTimeout)) // if this fails, so does the read
	unhook := context.AfterFunc(a.lifetime, func() { _ = c.Close() })
	defer unhook()
	http2, c.replay, err = accept.DetectHTTP2(c.Conn)
	_ = c.SetReadDeadline(time.Time{}) // as above
	return http2, err
}

// handOff gives a connection to the server that the caller may use, or returns false.
func (a *Agent) handOff(c *conn, http2 bool) bool {
	var s *service
	if i := a.identity(c.caller.rule.User); i != nil {
		s = i.proxy(c.caller.rule.Namespace)
	}
	if s == nil {
		_ = c.Close() // its rule was removed just now
		return false
	}
	to, size := s.conns, grpcConnBytes
	if !http2 {
		to, size = a.plain, httpConnBytes
	}
	release, err := s.Reserve(size)
	if err != nil {
		c.caller.overBudget = true
		a.refuse(c, http2)
		return false
	}
	context.AfterFunc(c.open, release)
	if !http2 {
		c.json, err = s.ConnectJSON(c, s.conns.Give)
		if err != nil {
			a.log.Warn("connection closed: cannot serve JSON", "cause", err)
			_ = c.Close() // it was not served
			return false
		}
		context.AfterFunc(c.open, c.json.Close)
	}
	to.Give(c)
	return true
}

func (a *Agent) refuse(c *conn, http2 bool) {
	if http2 {
		a.refused.Give(c)
		return
	}
	a.plain.Give(c)
}

// newRefuser returns a server that responds to every request with the caller's refusal,
// and keeps no connection for long.
func newRefuser() *grpc.Server {
	return grpc.NewServer(
		grpc.UnknownServiceHandler(refuseRequest),
		grpc.MaxConcurrentStreams(16), grpc.MaxHeaderListSize(maxHeaderBytes), grpc.StaticStreamWindowSize(64<<10),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 10 * time.Second, MaxConnectionAgeGrace: time.Second}),
	)
}

func refuseRequest(_ any, s grpc.ServerStream) error {
	if p, ok := peer.FromContext(s.Context()); ok {
		if from, ok := p.Addr.(*caller); ok && from.overBudget {
			return proxy.ErrMemory
		} else if ok {
			return status.Error(codes.PermissionDenied, from.refusal.Error())
		}
	}
	return status.Error(codes.PermissionDenied, "cleat: you may not use this agent")
}
