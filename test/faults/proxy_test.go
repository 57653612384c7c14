// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"context"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/test/history"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// Clients of a proxy get the responses that they would get from the members: no
// watcher misses an event or gets one twice, no lease ends early, and what the proxy
// reads from its copies is right, whatever member it loses.
func TestFaults_ProxyKeepsThePromisesOfTheMembers(t *testing.T) {
	needRoot(t)
	c := startCluster(t, *clusterSize, program(t, ".build", "faults", "cleatd"))
	h := history.New(c.id)
	c.history = h
	var sockets []string
	var cachedReads atomic.Int64
	for i := range c.members {
		sockets = append(sockets, c.startProxy(i, &cachedReads))
	}
	clients := history.Start(h, history.Options{
		Seed: *seed, Interval: 25 * time.Millisecond, Members: *clusterSize,
		Dial:       func(member int) *clientv3.Client { return newClient(t, sockets[member]) },
		Requesters: 3, Lockers: 1, Leasers: 1, Watchers: 6,
	})
	t.Cleanup(clients.Stop)
	counts := map[string]int{}
	s := newSchedule(*clusterSize)
	for n := 1; h.Now() < *duration/4 && !t.Failed(); n++ { // the members have a test of their own
		c.runRound(n, s.nextRound(), counts)
	}
	c.awaitHealthy()
	clients.StopWriters()
	c.finish(clients)
	result := c.checkHistory()
	report(t, result)
	t.Logf("%v: %s", h.Now().Round(time.Second), h.Summary())
	t.Logf("faults: %v; %d leases expired; %d reads from copies", counts, result.ExpiredLeases, cachedReads.Load())
	if cachedReads.Load() == 0 {
		t.Error("the proxies have answered no read themselves")
	}
}

// startProxy starts a proxy that prefers a member, and returns its socket. The proxy
// counts the reads that it serves itself.
func (c *cluster) startProxy(first int, cachedReads *atomic.Int64) string {
	c.t.Helper()
	d := &dialer{cluster: c, next: first}
	conn, err := grpc.NewClient("passthrough:members", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return d.dial(ctx) }),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: 200 * time.Millisecond}, MinConnectTimeout: time.Second,
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	socket := filepath.Join(testprocess.TempDir(c.t), "proxy.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		c.t.Fatal(err)
	}
	var checking sync.Mutex
	check := func() {
		if checking.TryLock() {
			go func() { // it returns within its timeout
				defer checking.Unlock()
				d.leaveWithoutQuorum(conn)
			}()
		}
	}
	p := proxy.New(conn, proxy.Options{OnStall: check, OnCachedRead: func() { cachedReads.Add(1) }})
	served := make(chan error, 1)
	go func() { served <- p.Serve(l) }()
	c.t.Cleanup(func() {
		p.Close(context.Background())
		if err := <-served; err != nil {
			c.t.Errorf("proxy: %v", err)
		}
		_ = conn.Close()
	})
	return socket
}

// dialer connects to one member after the other.
type dialer struct {
	cluster *cluster

	mu   sync.Mutex // guards the fields below
	next int
	link net.Conn
}

func (d *dialer) dial(ctx context.Context) (net.Conn, error) {
	d.mu.Lock()
	m := d.cluster.members[d.next%len(d.cluster.members)]
	d.next++
	d.mu.Unlock()
	link, err := new(net.Dialer).DialContext(ctx, "unix", m.clientSocket())
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.link = link
	return link, nil
}

// leaveWithoutQuorum closes the connection if its member confirms no quorum, so that the next
// one leads to another member.
func (d *dialer) leaveWithoutQuorum(conn *grpc.ClientConn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if _, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true}); err == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.link != nil {
		_ = d.link.Close() // it may be closed already
	}
}
