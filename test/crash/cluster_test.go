// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"crypto/tls"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// cluster is three members that keep their addresses across restarts.
type cluster struct {
	t       *testing.T
	members testcluster.Cluster
	clients [3]*clientv3.Client // one for each member
	ids     [3]uint64
	metrics [3]string  // addresses
	remote  dialConfig // over TLS
}

// dialConfig is how a client reaches the members.
type dialConfig struct {
	endpoints []string
	tls       *tls.Config // nil for Unix sockets
}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	return startWith(t, [3]string{}, nil, func(*cluster) {})
}

// The long default hides a short outage between members, so make faults and make long set the product's.
var steadyTimeout = flag.Duration("election-timeout", 5*time.Second, "of the tests that allow no failed request")

// keepLeader returns a flag that prevents the elections of a busy machine, which fail the
// requests in progress.
func keepLeader() string { return fmt.Sprint("--election-timeout=", *steadyTimeout) }

// startSteady starts a cluster that keeps its leader, in which each member runs a program of its own.
func startSteady(t *testing.T, programs [3]string) *cluster {
	t.Helper()
	return startWith(t, programs, []string{keepLeader()}, func(*cluster) {})
}

// startWith gives all members flags, and calls prepare before the first one has others.
func startWith(t *testing.T, programs [3]string, flags []string, prepare func(*cluster)) *cluster {
	t.Helper()
	c := &cluster{t: t}
	for i, program := range programs {
		peer, client := testprocess.FreeAddress(t), testprocess.FreeAddress(t)
		c.metrics[i] = testprocess.FreeAddress(t)
		own := testcluster.Joinable(fmt.Sprint("--name=m", i+1), "--listen-peer="+peer, "--listen-client="+client)
		m := newMember(t, slices.Concat(own, flags, []string{"--listen-metrics=" + c.metrics[i]})...)
		m.Cleatd = program
		if i == 0 || filepath.Base(program) == "previous" { // 0.1.0 does not wait: it founds a cluster, which the join replaces
			m.Start(t)
		} else {
			m.StartWaiting(t)
		}
		c.members = append(c.members, m)
		c.clients[i] = m.Client(t)
		if i == 0 {
			prepare(c)
		} else {
			m.Join(t, c.members[0])
		}
		c.remote.endpoints = append(c.remote.endpoints, client)
	}
	c.awaitHealthy()
	c.remote.tls = c.members[0].IssueCertificate(t, "alice").TLS(t)
	for i, client := range c.clients {
		s, err := client.Status(t.Context(), client.Endpoints()[0])
		if err != nil {
			t.Fatal(err)
		}
		c.ids[i] = s.Header.MemberId
	}
	return c
}

// awaitHealthy waits until all members vote, agree on the leader and have
// applied nearly the same entries. It returns the leader's position.
func (c *cluster) awaitHealthy() (leader int) {
	c.t.Helper()
	return slices.Index(c.members, c.members.AwaitLeader(c.t))
}

// dial returns a client of all members. Even ids use the sockets, odd ones TLS.
func (c *cluster) dial(id int) *clientv3.Client {
	c.t.Helper()
	v := dialConfig{endpoints: c.endpoints()}
	if id%2 == 1 {
		v = c.remote
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: v.endpoints, TLS: v.tls, DialTimeout: timeout, Logger: zap.NewNop()})
	if err != nil {
		c.t.Fatal(err)
	}
	return client
}

func (c *cluster) endpoints() []string {
	var all []string
	for _, m := range c.members {
		all = append(all, m.Endpoint())
	}
	return all
}

// cutPower kills all members at once, as a power cut does, and starts them
// again.
func (c *cluster) cutPower(t *testing.T) {
	t.Helper()
	c.members.Kill(t)
	for _, m := range c.members {
		m.Launch(t)
	}
	for _, m := range c.members {
		if !m.BecomesReady(t) {
			t.Fatalf("cleatd in %s exited with code %d", m.Dir, m.Wait())
		}
	}
	c.awaitHealthy()
}
