// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"time"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/onecluster"
)

const (
	// headStart is how long the member that was reached first may take for its
	// TLS handshake before another one gets a chance, too. It spares the other
	// members a handshake.
	headStart = 300 * time.Millisecond

	minRedial, maxRedial = 100 * time.Millisecond, time.Second
	refusedRedial        = 10 * time.Second // members log each refusal, and a split costs a survey
)

// dialed is a connection to a member. Reading from it also returns what was read to see
// whether the member responds.
type dialed struct {
	net.Conn
	tls      *tls.Conn
	endpoint string
}

// candidate is an endpoint, and how long the others may try before it.
type candidate struct {
	endpoint string
	delay    time.Duration
}

// dialNearest connects to the member that responds first. It tries each endpoint until
// ctx is done, so that neither a member that restarts nor one that hangs is in the way of
// the others. It reports each attempt that fails before ctx ends, unless report is nil.
func dialNearest(ctx context.Context, candidates []candidate, config *tls.Config, report func(error)) (dialed, error) {
	if len(candidates) == 0 {
		return dialed{}, errors.New("the identity names no member")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		dialed
		err error
	}
	results := make(chan result, len(candidates))
	turns := make(turns, 1)
	turns <- struct{}{}
	for _, c := range candidates {
		go func() { // the loop below waits for it
			conn, err := redial(ctx, c, config, turns, report)
			results <- result{conn, err}
		}()
	}
	var nearest dialed
	var failed []error
	for range candidates {
		switch r := <-results; {
		case r.err != nil:
			failed = append(failed, r.err)
		case nearest.Conn == nil:
			nearest = r.dialed
			cancel()
		default:
			_ = r.Close() // it lost by a moment
		}
	}
	if nearest.Conn == nil {
		return dialed{}, errors.Join(failed...)
	}
	return nearest, nil
}

func redial(ctx context.Context, c candidate, config *tls.Config, t turns, report func(error)) (dialed, error) {
	if c.delay > 0 && backoff.Sleep(ctx, c.delay) != nil {
		return dialed{}, ctx.Err()
	}
	delay := backoff.Delay{Min: minRedial, Max: maxRedial}
	for {
		conn, err := dialMember(ctx, c.endpoint, config, t)
		if err == nil {
			return conn, nil
		}
		if report != nil && !ended(ctx) {
			report(err)
		}
		pause := delay.Next()
		if refusedCertificate(err) || errors.As(err, new(onecluster.SplitError)) {
			pause, delay.Min = refusedRedial, maxRedial
		}
		if backoff.Sleep(ctx, pause) != nil {
			return dialed{}, err
		}
	}
}

// ended reports whether ctx is done or past its deadline. A dial compares the deadline with the
// clock, so it can time out before ctx is done.
func ended(ctx context.Context) bool {
	deadline, bounded := ctx.Deadline()
	return ctx.Err() != nil || bounded && !time.Now().Before(deadline)
}

// refusedCertificate reports whether a member has refused this client's certificate.
func refusedCertificate(err error) bool {
	var remote *net.OpError
	return errors.As(err, &remote) && remote.Op == "remote error"
}

// turns holds a token if the next TLS handshake may start.
type turns chan struct{}

func (t turns) next() {
	select {
	case t <- struct{}{}:
	default:
	}
}

func dialMember(ctx context.Context, endpoint string, config *tls.Config, t turns) (dialed, error) {
	u, err := url.Parse(endpoint)
	if err != nil {
		return dialed{}, err
	}
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", u.Host)
	if err != nil {
		return dialed{}, err
	}
	select {
	case <-t:
	case <-ctx.Done():
		_ = raw.Close() // nothing was sent
		return dialed{}, ctx.Err()
	}
	defer time.AfterFunc(headStart, t.next).Stop()
	config = config.Clone()
	if net.ParseIP(u.Hostname()) == nil { // TLS has no addresses as server names
		config.ServerName = u.Hostname()
	}
	conn := tls.Client(raw, config)
	err = conn.HandshakeContext(ctx)
	first := make([]byte, 1)
	if err == nil {
		err = readFirst(ctx, conn, first)
	}
	if err != nil {
		t.next()
		_ = raw.Close() // nothing was sent
		return dialed{}, fmt.Errorf("%s: %w", u.Host, err)
	}
	return dialed{&accept.ReplayConn{Conn: conn, Head: first}, conn, endpoint}, nil
}

var errTakesNoClients = errors.New("the member takes no clients, as when it is far behind or superseded")

// readFirst reads the first byte of a gRPC server, which speaks first. With TLS 1.3 a
// client learns only then whether its certificate was accepted.
func readFirst(ctx context.Context, conn net.Conn, first []byte) error {
	unhook := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) }) // it fails only on a closed connection
	_, err := conn.Read(first)
	if !unhook() && err == nil {
		return ctx.Err() // its deadline may be set at any moment
	}
	if errors.Is(err, io.EOF) {
		return errTakesNoClients
	}
	return err
}

// clusterAt returns the ID of the cluster that the CA listener at an address claims, or "".
// It sends nothing. A login then verifies the member by the token's root.
func clusterAt(ctx context.Context, address string) (string, error) {
	dialer := tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return memberOf(conn.(*tls.Conn)).Cluster, nil
}

func grpcTLS(b *client.Bundle) *tls.Config {
	config := b.TLS()
	config.NextProtos = append([]string{"h2"}, config.NextProtos...)
	return config
}
