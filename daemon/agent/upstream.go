// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/internal/onecluster"
	"github.com/cleatd/cleat/internal/reason"
)

const (
	// reconnectTimeout is how long requests wait for a member before they fail,
	// if their own deadline is not earlier. A member restarts in less.
	reconnectTimeout = 5 * time.Second

	// The agent disconnects from a member that does not respond to a ping.
	// Members refuse clients that ping more often than every 5 seconds.
	pingInterval, pingTimeout = 10 * time.Second, 5 * time.Second

	// maxDrain is how long requests may go on after their connection was replaced.
	maxDrain = time.Hour
)

// upstream is the connection of one user of the cluster to a member. When the member
// stops, the next request goes to another one. gRPC retries only requests that were
// provably not processed; all others fail.
type upstream struct {
	bundle *client.Bundle
	guard  *onecluster.Guard
	dials  prometheus.Counter

	mu      sync.Mutex            // guards the fields below
	link    *link                 // for new requests
	old     map[*link]*time.Timer // replaced ones, until they are closed; nil after Close
	avoided map[string]time.Time  // endpoints, until when
}

// link is a gRPC connection that dials again when it is lost.
type link struct {
	*grpc.ClientConn

	// The upstream's mutex guards the fields below.
	endpoint string
	member   Member    // the last one
	expires  time.Time // when the certificate of the connection does
	failure  error     // why there is no connection; nil: there is, or nothing has failed yet
}

// Member is the member that an agent is connected to.
type Member struct {
	Cluster, ID string // hexadecimal
	Name        string
	Address     string
}

func newUpstream(b *client.Bundle, dials prometheus.Counter) (*upstream, error) {
	u := &upstream{bundle: b, dials: dials, old: map[*link]*time.Timer{}, avoided: map[string]time.Time{}}
	u.guard = onecluster.NewGuard(b, grpc.WithNoProxy())
	var err error
	u.link, err = u.newLink()
	return u, err
}

func (u *upstream) newLink() (*link, error) {
	l := new(link)
	options := proxy.DialOptions(func(ctx context.Context, _ string) (net.Conn, error) { return u.dial(ctx, l) })
	var err error
	l.ClientConn, err = grpc.NewClient("passthrough:///cleat", append(options,
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the connections are TLS already
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: minRedial, Multiplier: 1.6, Jitter: 0.2, MaxDelay: maxRedial},
			MinConnectTimeout: reconnectTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingInterval, Timeout: pingTimeout}),
		grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(), grpc.WithIdleTimeout(0),
	)...)
	return l, err
}

func (u *upstream) dial(ctx context.Context, l *link) (net.Conn, error) {
	expires := u.bundle.Certificate().NotAfter // a renewal at this moment replaces the link
	split := false
	won, err := dialNearest(ctx, u.candidates(), u.guarded(ctx), func(err error) {
		u.mu.Lock()
		defer u.mu.Unlock()
		if !split { // an endpoint that is down must not hide it
			l.failure, split = err, errors.As(err, new(onecluster.SplitError))
		}
	})
	if err != nil {
		return nil, err
	}
	u.dials.Inc()
	u.mu.Lock()
	defer u.mu.Unlock()
	l.endpoint, l.member, l.expires, l.failure = won.endpoint, memberOf(won.tls), expires, nil
	return won.Conn, nil
}

// guarded returns the TLS settings of connections that carry requests. They refuse a member
// while the endpoints belong to several clusters.
func (u *upstream) guarded(ctx context.Context) *tls.Config {
	config := grpcTLS(u.bundle)
	verify := config.VerifyConnection
	config.VerifyConnection = func(c tls.ConnectionState) error {
		if err := verify(c); err != nil {
			return err
		}
		return u.guard.Check(ctx, c.PeerCertificates[0])
	}
	return config
}

// memberOf reads who the member is from its certificate. It verifies nothing.
func memberOf(conn *tls.Conn) Member {
	certificate := conn.ConnectionState().PeerCertificates[0]
	m := Member{Address: conn.RemoteAddr().String()}
	for _, u := range certificate.URIs { // spiffe://CLUSTER/member/ID
		if id, found := strings.CutPrefix(u.Path, "/member/"); found {
			m.Cluster, m.ID = u.Host, id
			break
		}
	}
	m.Name = m.ID
	if len(certificate.DNSNames) > 0 {
		m.Name = certificate.DNSNames[0]
	}
	return m
}

// current returns the last member, and whether it is connected.
func (u *upstream) current() (Member, bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.link.member, u.link.GetState() == connectivity.Ready
}

// awaitMember returns the link when it is connected. It gives up before the caller's
// deadline, so that the caller gets an error that says why there is no member.
func (u *upstream) awaitMember(ctx context.Context) (*link, error) {
	l := u.currentLink()
	if l.GetState() == connectivity.Ready {
		return l, nil
	}
	limit := reconnectTimeout
	if end, bounded := ctx.Deadline(); bounded {
		limit = min(limit, time.Until(end)*3/4)
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		l = u.currentLink()
		now := l.GetState()
		if now == connectivity.Ready {
			return l, nil
		}
		if err := u.refused(l); err != nil {
			return nil, err
		}
		l.Connect()
		step, cancel := context.WithTimeout(limited, maxRedial/4) // because u.refused changes without the state
		l.WaitForStateChange(step, now)
		cancel()
		if ctx.Err() != nil {
			return nil, status.FromContextError(ctx.Err()).Err()
		}
		if limited.Err() != nil {
			return nil, u.unreachable(l)
		}
	}
}

func (u *upstream) currentLink() *link {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.link
}

// problem says why there is no connection, "" if there is one.
func (u *upstream) problem() (text string, why reason.Reason) {
	l := u.currentLink()
	err := u.refused(l)
	if err == nil && l.GetState() != connectivity.Ready {
		err = u.unreachable(l)
	}
	return strings.TrimPrefix(status.Convert(err).Message(), "cleat: "), reason.Attached(err)
}

const logInAgain = "run cleatctl login --agent again, with a new token and the same --for and --namespace"

// refused returns an error if the user's certificate has expired or was refused, or the
// endpoints belong to several clusters. Waiting for a member would not help then.
func (u *upstream) refused(l *link) error {
	u.mu.Lock()
	refused := refusedCertificate(l.failure)
	split, isSplit := errors.AsType[onecluster.SplitError](l.failure)
	u.mu.Unlock()
	if isSplit {
		return reason.Error(codes.Unavailable, reason.NotServing, "cleat: the agent refuses requests: "+split.Error())
	}
	leaf := u.bundle.Certificate()
	what := "was refused by the members, and may have been revoked"
	if time.Now().After(leaf.NotAfter) {
		what = "has expired"
	} else if !refused {
		return nil
	}
	return reason.Error(codes.PermissionDenied, reason.AgentNeedsLogin,
		fmt.Sprintf("cleat: the agent's certificate for user %s %s: %s", leaf.Subject.CommonName, what, logInAgain))
}

func (u *upstream) unreachable(l *link) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	why := "no response yet"
	if l.failure != nil {
		why = l.failure.Error()
	}
	typed := reason.NotServing
	if errors.As(l.failure, new(x509.UnknownAuthorityError)) {
		why += "; if the cluster's root was replaced, " + logInAgain
		typed = reason.AgentNeedsLogin
	}
	return reason.Error(codes.Unavailable, typed,
		fmt.Sprintf("cleat: the agent reaches no member at %s: %s", strings.Join(u.bundle.Endpoints(), " "), why))
}

// replace makes a new connection for new requests. The old one is closed when its requests
// had time to finish, and before its certificate expires: a revocation closes only the
// connections of valid certificates.
func (u *upstream) replace() error {
	next, err := u.newLink()
	if err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.old == nil {
		return next.Close()
	}
	last := u.link
	next.member = last.member // until it is connected
	defer next.Connect()      // which changes that
	u.link = next
	u.old[last] = time.AfterFunc(min(maxDrain, time.Until(last.expires)/2), func() { u.drop(last) })
	return nil
}

func (u *upstream) drop(l *link) {
	_ = l.Close() // its requests end with an error
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.old, l)
}

// Close closes all connections.
func (u *upstream) Close() error {
	u.mu.Lock()
	old, last := u.old, u.link
	u.old = nil
	u.mu.Unlock()
	for l, end := range old {
		end.Stop()
		_ = l.Close() // likewise
	}
	return last.Close()
}
