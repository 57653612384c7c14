// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/tlsconn"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

const (
	// dialTimeout limits connecting to a member. A live one responds much
	// faster, and raft tries again.
	dialTimeout = 2 * time.Second
	// keepAliveIdle is how long a connection may be silent before the kernel
	// probes it, three times in three seconds.
	keepAliveIdle = 2 * time.Second
	// maxCallBytes is the size of the largest call: raft's largest command, and
	// some room.
	maxCallBytes = 64 << 20
	// flowControlWindow is how much of a call may be unacknowledged. A fixed
	// window needs no bandwidth estimation.
	flowControlWindow = 4 << 20
)

// Dial opens a raft stream to a member.
func (t *Transport) Dial(ctx context.Context, member uint64, address string) (net.Conn, error) {
	l, err := t.dial(ctx, member, address, raftProtocol)
	if err != nil {
		return nil, err
	}
	return l, nil
}

func (t *Transport) checkStarted() error {
	select {
	case <-t.started:
		return nil
	default:
		return fmt.Errorf("%w: this member has not started its peer listener yet", raft.ErrUnreachable)
	}
}

func (t *Transport) dial(ctx context.Context, member uint64, address, protocol string) (_ *conn, err error) {
	if err := t.checkStarted(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil && member != 0 && t.lifetime.Err() == nil {
			t.metrics.unreachable.WithLabelValues(hexid.Short(member)).Inc()
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	stop := context.AfterFunc(t.lifetime, cancel)
	defer stop()
	raw, err := t.services.Dial(ctx, address)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", raft.ErrUnreachable, err)
	}
	l := &conn{raw: raw, member: member, protocol: protocol, outgoing: true, opened: time.Now()}
	config := t.credentials.PeerDialTLS(member)
	config.NextProtos = []string{protocol}
	getCertificate := config.GetClientCertificate
	config.GetClientCertificate = func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		certificate, err := getCertificate(r)
		l.limitBy(certificate)
		return certificate, err
	}
	c := tlsconn.Client(raw, config)
	if err := c.HandshakeContext(ctx); err != nil {
		_ = raw.Close() // nothing was sent
		return nil, fmt.Errorf("%w: TLS handshake with member %s at %s: %w",
			raft.ErrUnreachable, hexid.Padded(member), address, err)
	}
	l.certificate, l.onOurCertificateRefused = c.ConnectionState().PeerCertificates[0], func() {}
	if protocol != pki.RemovalProtocol {
		l.onOurCertificateRefused = func() { t.certificateRefused(peerAddress{member, address}) }
	}
	l.Conn, l.expires = c, earlier(l.expires, l.certificate.NotAfter)
	if err := t.register(l); err != nil {
		_ = raw.Close() // nothing was sent
		return nil, err
	}
	return l, nil
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	dialer := net.Dialer{KeepAliveConfig: net.KeepAliveConfig{
		Enable:   true,
		Idle:     keepAliveIdle,
		Interval: time.Second,
		Count:    3,
	}}
	return dialer.DialContext(ctx, "tcp", address)
}

// Accept returns the next raft stream that another member opened.
func (t *Transport) Accept() (net.Conn, error) { return t.raftListener.Accept() }

// Call sends a request to a member's raft node.
func (t *Transport) Call(ctx context.Context, member uint64, address string, request []byte) ([]byte, error) {
	response := new(wrapperspb.BytesValue)
	err := t.Invoke(ctx, member, address, callMethod, wrapperspb.Bytes(request), response)
	if err != nil && !errors.Is(err, raft.ErrUnreachable) {
		// This call's status must not become the status of the client's
		// request.
		err = fmt.Errorf("peer: %s", status.Convert(err).Message())
	}
	return response.GetValue(), err
}

// Invoke calls a gRPC method of a member. The error is raft.ErrUnreachable if the
// request was certainly not sent. Member 0 accepts any member, on a connection that
// is closed after the call.
func (t *Transport) Invoke(ctx context.Context, member uint64, address, method string, request, response any) error {
	// After a failed dial, gRPC would fail all calls until its backoff is over.
	if err := t.checkStarted(); err != nil {
		return err
	}
	c, err := t.client(peerAddress{member, address})
	if err != nil {
		return fmt.Errorf("%w: %w", raft.ErrUnreachable, err)
	}
	defer c.calls.Done()
	sent := new(atomic.Bool)
	err = c.grpc.Invoke(context.WithValue(ctx, sentKey{}, sent), method, request, response)
	if err != nil && !sent.Load() {
		return fmt.Errorf("%w: %s", raft.ErrUnreachable, status.Convert(err).Message())
	}
	return err
}

type peerAddress struct {
	member  uint64
	address string
}

// client is the gRPC client of one member at one address.
type client struct {
	grpc  *grpc.ClientConn
	calls sync.WaitGroup // running calls
	conn  atomic.Pointer[conn]
}

// client returns the member's client, and counts one more call.
func (t *Transport) client(at peerAddress) (*client, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closing {
		return nil, net.ErrClosed
	}
	if c, exists := t.clients[at]; exists {
		c.calls.Add(1)
		return c, nil
	}
	c := new(client)
	var err error
	c.grpc, err = t.connect(c, at, grpc.WithKeepaliveParams(callKeepalive))
	if err != nil {
		return nil, err
	}
	c.calls.Add(1)
	// Nothing would replace such a client, and it would redial a stale address forever.
	if at.member == 0 || t.removed != nil && t.removed(at.member) {
		t.releaseClient(at, c)
		return c, nil
	}
	for old, replaced := range t.clients { // the member's address has changed
		if old.member == at.member {
			t.releaseClient(old, replaced)
		}
	}
	t.clients[at] = c
	return c, nil
}

var callKeepalive = keepalive.ClientParameters{
	Time:                10 * time.Second,
	Timeout:             keepAliveIdle,
	PermitWithoutStream: true,
}

func (t *Transport) connect(c *client, at peerAddress, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+at.address, append(options,
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the dialed connection is TLS already
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			l, err := t.dial(ctx, at.member, at.address, callProtocol)
			if err != nil {
				return nil, err
			}
			c.conn.Store(l)
			return l, nil
		}),
		grpc.WithStatsHandler(sentHandler{}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxCallBytes), grpc.MaxCallSendMsgSize(maxCallBytes)),
		grpc.WithInitialWindowSize(flowControlWindow), grpc.WithInitialConnWindowSize(flowControlWindow),
		grpc.WithConnectParams(grpc.ConnectParams{
			MinConnectTimeout: dialTimeout,
			Backoff: backoff.Config{
				BaseDelay:  50 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   time.Second,
			},
		}),
		grpc.WithIdleTimeout(0), grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(),
	)...)
}

// releaseClient removes a client, and closes it after its running calls. The
// caller holds mu.
func (t *Transport) releaseClient(at peerAddress, c *client) {
	if t.clients[at] == c {
		delete(t.clients, at)
	}
	go func() {
		c.calls.Wait()
		_ = c.grpc.Close() // no call is running
	}()
}

// ReleaseRemoved closes the clients of removed members, and those of later calls to them.
// That of a member which was down would otherwise redial its address forever.
func (t *Transport) ReleaseRemoved(removed func(member uint64) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removed = removed
	for at, c := range t.clients {
		if removed(at.member) {
			t.releaseClient(at, c)
		}
	}
}

// retireClient removes the client of a connection that must be replaced. The
// next call creates another.
func (t *Transport) retireClient(l *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for at, c := range t.clients {
		if c.conn.Load() == l {
			t.releaseClient(at, c)
		}
	}
	t.conns.reschedule(l, time.Time{})
}

// sentHandler records when a request was written to the connection.
type sentHandler struct{}

type sentKey struct{}

func (sentHandler) HandleRPC(ctx context.Context, s stats.RPCStats) {
	if _, sending := s.(*stats.OutPayload); !sending {
		return
	}
	if sent, ok := ctx.Value(sentKey{}).(*atomic.Bool); ok {
		sent.Store(true)
	}
}

func (sentHandler) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (sentHandler) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (sentHandler) HandleConn(context.Context, stats.ConnStats)                       {}
