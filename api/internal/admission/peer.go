// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"net"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/state"
)

// Peer is who opened a connection. The listener that accepted it decides this
// before it reads a request. A caller is immutable.
type Peer struct {
	Identity state.Identity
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
	host    string // see Host
}

// NetworkPeer returns the caller of a new TLS connection.
func (a *Controller) NetworkPeer(id state.Identity, remote string) *Peer {
	return &Peer{Identity: id, usage: a.newUsage(&a.network, 1), remote: remote, uid: -1, host: hostOf(remote, -1)}
}

// SocketPeer returns the caller of a new connection to the Unix socket. uid is -1
// for a caller in this process.
func (a *Controller) SocketPeer(id state.Identity, uid int64) *Peer {
	return &Peer{Identity: id, usage: a.newUsage(&a.socket, 1), uid: uid, host: hostOf("", uid)}
}

// RefusedPeer returns a caller at the Unix socket whose requests all fail with refusal.
func (a *Controller) RefusedPeer(refusal error) *Peer {
	return &Peer{usage: a.newUsage(&a.socket, 1), refusal: refusal}
}

// GatewayPeer returns the caller of a new connection over which the gateway sends
// the HTTP requests of one identity.
func (a *Controller) GatewayPeer(id state.Identity) *Peer {
	return &Peer{Identity: id, usage: a.newUsage(&a.network, gatewayCopies), gateway: true}
}

// AuthType makes a caller gRPC's AuthInfo of a connection.
func (*Peer) AuthType() string { return "cleat" }

var errNoCaller = status.Error(codes.Unauthenticated, "cleat: this connection has no caller")

// PeerOf returns who sent the request of this context, or the refusal.
func PeerOf(ctx context.Context) (*Peer, error) {
	if p, known := peer.FromContext(ctx); known {
		if from, known := p.AuthInfo.(*Peer); known {
			return from, from.refusal
		}
	}
	return HTTPPeerOf(ctx) // a gRPC request that came through net/http
}

type callerKey struct{}

// WithPeer is the HTTP server's ConnContext hook: it puts a connection's
// caller in the context of its requests.
func WithPeer(ctx context.Context, c net.Conn) context.Context {
	if admitted, ok := c.(*Conn); ok {
		return context.WithValue(ctx, callerKey{}, admitted.Peer)
	}
	return ctx
}

// HTTPPeerOf is PeerOf for requests that came through net/http.
func HTTPPeerOf(ctx context.Context) (*Peer, error) {
	from, known := ctx.Value(callerKey{}).(*Peer)
	if !known {
		return nil, errNoCaller
	}
	return from, from.refusal
}

// The gateway's requests come over connections of its own. It tells in the metadata who
// has sent them, after all that the client may have put there.
const (
	forwardedRemote = "cleat-forwarded-remote"
	forwardedUID    = "cleat-forwarded-uid"
)

// WithForwardedPeer adds the origin of an HTTP request to its gRPC call.
func WithForwardedPeer(ctx context.Context, from *Peer) context.Context {
	return metadata.AppendToOutgoingContext(ctx, forwardedRemote, from.remote, forwardedUID, strconv.FormatInt(from.uid, 10))
}

// Origin returns the address or the user ID from which a request came.
func (c *Peer) Origin(ctx context.Context) (remote string, uid int64) {
	if !c.gateway {
		return c.remote, c.uid
	}
	last := func(key string) string {
		if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
			return values[len(values)-1]
		}
		return ""
	}
	uid, err := strconv.ParseInt(last(forwardedUID), 10, 64)
	if err != nil {
		uid = -1
	}
	return last(forwardedRemote), uid
}

// Host returns the origin without what changes from one connection to the next: an IP
// address, or "uid N". It is empty for a caller in this process.
func (c *Peer) Host(ctx context.Context) string {
	if c.gateway {
		return hostOf(c.Origin(ctx))
	}
	return c.host
}

func hostOf(remote string, uid int64) string {
	if uid >= 0 {
		return "uid " + strconv.FormatInt(uid, 10)
	}
	if host, _, err := net.SplitHostPort(remote); err == nil {
		return host
	}
	return remote
}
