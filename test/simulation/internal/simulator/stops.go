// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// watchStop notes whether a fault of the machine slows a process that stops. Clients, the
// network and other members are no reason to exceed the timeout.
func (m *machine) watchStop(p *host.Process) {
	for m.slowed != p && sleep(100*time.Millisecond, p.Done()) {
		if p.Hindered() || m.stalls > 0 || m.cluster.plan.space.tight() {
			m.slowed = p
		}
	}
}

// checkBusyStop stops a member with requests in flight that cannot finish, because their
// clients stall or the quorum is lost.
func (c *cluster) checkBusyStop(d dice) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	m, heal := c.resolve(pick(d, leader, anyone), d), nothing
	m.logf("DRILL stop with requests in flight")
	if !d.oneIn(3) {
		_, _ = c.probes[m].NewStream(ctx, new(grpc.StreamDesc), pb.KV_Range_FullMethodName) // its request never follows
	}
	for _, port := range []string{clientPort, peerPort, caPort} {
		if d.oneIn(2) {
			m.connectSilently(ctx, port, pick(d, "", "h2", "h2", "h2", "http/1.1"))
		}
	}
	for range 6 {
		request := pick(d, m.commit, m.read, m.renewClient, m.renewClient, m.renewClient)
		go func() { _ = request(ctx) }() // it may fail
		time.Sleep(d.duration(300*time.Microsecond, time.Millisecond))
	}
	if !d.oneIn(4) {
		heal = cut(linksBetween([]*machine{m}, allBut(c.members(), m)))
	}
	together(heal, m.stopAndWait(m.terminate))()
	c.checkRecovery()
}

// checkAgentStops stops each agent while clients stall before their handshake or request.
func (c *cluster) checkAgentStops(d dice) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for _, m := range allBut(c.machines, c.members()...) {
		m.logf("DRILL stop with stalled clients")
		if d.oneIn(2) {
			_, _ = c.probes[m].NewStream(ctx, new(grpc.StreamDesc), pb.KV_Range_FullMethodName) // its request never follows
		}
		for _, dial := range []func(context.Context, string) (net.Conn, error){m.DialLocal, m.dialSocket} {
			if conn, err := dial(ctx, agentAddress); err == nil { // other rules notice an agent that is down
				defer conn.Close()
				_, _ = io.WriteString(conn, pick(d, "", "GET /", http2.ClientPreface, http2.ClientPreface)) // it may be refused
			}
		}
		time.Sleep(d.duration(time.Millisecond, 100*time.Millisecond))
		m.stopAndWait(m.terminate)()
	}
	c.checkRecovery()
}

// connectSilently opens a connection that sends nothing until ctx is done, except for a TLS
// handshake if it has a protocol.
func (m *machine) connectSilently(ctx context.Context, port, protocol string) {
	opening, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(opening, "tcp", m.address(port))
	if err != nil {
		return // other rules notice a member that is down
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if protocol != "" {
		config := m.cluster.clientTLS("root")
		config.NextProtos = []string{protocol}
		_ = tls.Client(conn, config).HandshakeContext(opening) // the peer port refuses clients
	}
}

// renewClient asks the machine's CA to renew the certificate of root, and discards the result.
func (m *machine) renewClient(ctx context.Context) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+m.address(caPort)+"/renew", nil)
	if err != nil {
		return err
	}
	transport := &http.Transport{TLSClientConfig: m.cluster.clientTLS("root"), DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}
