// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"net"
	"strconv"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
)

// Peer is who opened a connection. The listener that accepted the connection decides
// this before it reads a request. Its fields do not change.
type Peer struct {
	Identity state.Identity
	Remote   string // address and port on the network; empty at the Unix socket
	UID      int64  // the user ID of the process at the Unix socket; otherwise -1
	Host     string // an IP address, or "uid N"; empty for a peer in this process

	// Socket is the address of the Unix socket or of listen-agent, for a peer that has connected there.
	Socket net.Addr

	// Trial is set at a trial's plaintext listeners.
	Trial bool

	// Certificate is nil at the Unix socket.
	Certificate *Certificate

	// refusal is the response to every request of this peer. The listener accepts
	// a refused peer so that the refusal arrives in the protocol that the peer speaks.
	refusal error
	usage   *connUsage
	gateway bool
}

// Certificate is the client certificate of a TLS connection.
type Certificate struct {
	// Revoked reports whether the revocations that are loaded now include the certificate. It is too
	// slow to be called for each request.
	Revoked func() bool
	// Verified is the last set of revocations that was found not to include the certificate. It is nil
	// before the first request.
	Verified atomic.Pointer[state.Revocations]
}

// Caller is who makes one call: a peer, and the user of the call's token if it has a valid one.
// Package api identifies it before it asks for admission. Fair queues account the call to the
// caller's user. Memory is charged to the peer's user, because a call takes memory before its token
// is read. A caller's methods may be called concurrently.
type Caller struct {
	*Peer
	tokenUser atomic.Pointer[string]
	endUpload atomic.Pointer[context.CancelFunc] // ends the call's turn to upload, if it has one
}

// User returns the user of the call's token, or else that of its connection.
func (c *Caller) User() string {
	if name := c.tokenUser.Load(); name != nil {
		return *name
	}
	return c.Peer.Identity.Name
}

// FairClient returns the name under which the caller waits for its turn.
func (c *Caller) FairClient() FairClient { return FairClient{User: c.User(), Conn: c.usage} }

// Issuer returns the outside CA that has named the call's user, if any. A token has none.
func (c *Caller) Issuer() string {
	if c.tokenUser.Load() != nil {
		return ""
	}
	return c.Peer.Identity.Issuer
}

// SetTokenUser records whom the call's token names.
func (c *Caller) SetTokenUser(name string) { c.tokenUser.Store(&name) }

// NetworkPeer returns the peer of a new TLS connection.
func (a *Controller) NetworkPeer(id state.Identity, remote string) *Peer {
	return &Peer{Identity: id, usage: a.newUsage(id, 1), Remote: remote, UID: -1, Host: hostOf(remote, -1)}
}

// SocketPeer returns the peer of a new connection to the Unix socket. uid is -1
// for a peer in this process.
func (a *Controller) SocketPeer(id state.Identity, uid int64) *Peer {
	return &Peer{Identity: id, usage: a.newUsage(id, 1), UID: uid, Host: hostOf("", uid)}
}

// RefusedPeer returns a peer at the Unix socket whose requests all fail with refusal.
func (a *Controller) RefusedPeer(refusal error) *Peer {
	return &Peer{usage: a.newUsage(state.Identity{}, 1), refusal: refusal}
}

// GatewayPeer returns the peer of a new connection over which the gateway sends
// the HTTP requests of one identity.
func (a *Controller) GatewayPeer(id state.Identity) *Peer {
	return &Peer{Identity: id, usage: a.newUsage(id, gatewayCopies), gateway: true}
}

func (a *Controller) newUsage(id state.Identity, copies int64) *connUsage {
	return &connUsage{
		admission: a, copies: copies, sending: semaphore.NewWeighted(RequestWindow),
		memory: a.memory.Connect(budget.User{Name: id.Name, Administrator: id.Root}),
	}
}

// Drain notes that the peer's connection is about to be closed.
func (p *Peer) Drain() { p.usage.draining.Store(true) }

// Draining reports whether Drain was called.
func (p *Peer) Draining() bool { return p.usage.draining.Load() }

// AuthType makes a peer gRPC's AuthInfo of a connection.
func (*Peer) AuthType() string { return "cleat" }

var errNoPeer = status.Error(codes.Unauthenticated, "cleat: this connection has no caller")

// PeerOf returns the peer of a gRPC call, or its refusal. For a call from the gateway,
// the peer has the address and the certificate of the HTTP request.
func PeerOf(ctx context.Context) (*Peer, error) {
	from, err := connPeer(ctx)
	if err != nil || !from.gateway {
		return from, err
	}
	return from.forwarded(ctx)
}

func connPeer(ctx context.Context) (*Peer, error) {
	if p, known := peer.FromContext(ctx); known {
		if from, known := p.AuthInfo.(*Peer); known {
			return from, from.refusal
		}
	}
	return HTTPPeerOf(ctx) // a gRPC request that came through net/http
}

type peerKey struct{}

// WithPeer is the HTTP server's ConnContext hook: it puts a connection's
// peer in the context of its requests.
func WithPeer(ctx context.Context, c net.Conn) context.Context {
	if admitted, ok := c.(*Conn); ok {
		return context.WithValue(ctx, peerKey{}, admitted.Peer)
	}
	return ctx
}

// HTTPPeerOf is PeerOf for requests that came through net/http.
func HTTPPeerOf(ctx context.Context) (*Peer, error) {
	from, known := ctx.Value(peerKey{}).(*Peer)
	if !known {
		return nil, errNoPeer
	}
	return from, from.refusal
}

// The gateway's requests come over connections of its own. The gateway registers the peer of
// each HTTP request, and appends its key to the metadata, after any values that the client has
// put there.
const forwardedKey = "cleat-forwarded-peer"

// forwardedPeers are the peers of the HTTP requests that the gateway is serving.
type forwardedPeers struct {
	last  atomic.Uint64
	byKey sync.Map // string to *Peer
}

// Forward registers the peer of an HTTP request until done is called. The request's gRPC calls
// pass the key to WithForwardedPeer.
func (a *Controller) Forward(from *Peer) (key string, done func()) {
	key = strconv.FormatUint(a.forwarded.last.Add(1), 10)
	a.forwarded.byKey.Store(key, from)
	return key, func() { a.forwarded.byKey.Delete(key) }
}

// WithForwardedPeer adds the origin of an HTTP request to its gRPC call.
func WithForwardedPeer(ctx context.Context, key string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, forwardedKey, key)
}

var errRequestGone = status.Error(codes.Canceled, "cleat: the HTTP request was canceled")

// forwarded returns a copy of the gateway's peer with the origin that WithForwardedPeer has added.
func (p Peer) forwarded(ctx context.Context) (*Peer, error) {
	keys := metadata.ValueFromIncomingContext(ctx, forwardedKey)
	if len(keys) == 0 {
		return nil, errNoPeer
	}
	found, running := p.usage.admission.forwarded.byKey.Load(keys[len(keys)-1])
	if !running {
		return nil, errRequestGone
	}
	origin := found.(*Peer)
	p.Remote, p.UID, p.Host, p.Certificate = origin.Remote, origin.UID, origin.Host, origin.Certificate
	p.Socket = origin.Socket
	return &p, nil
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
