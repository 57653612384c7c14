// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/internal/testsupport/testprocess"
)

// cluster is three members that keep their addresses across restarts.
type cluster struct {
	t         *testing.T
	members   [3]member
	processes [3]*process
	clients   [3]*clientv3.Client // one for each member
	ids       [3]uint64
	metrics   [3]string  // addresses
	remote    dialConfig // over TLS
}

// dialConfig is how a client reaches the members.
type dialConfig struct {
	endpoints []string
	tls       *tls.Config // nil for Unix sockets
}

// firstPort begins the members' ports. While a member is down, no connection gets them.
const firstPort = 3_000

func startCluster(t *testing.T) *cluster {
	t.Helper()
	return startVersions(t, [3]string{})
}

// startVersions starts a cluster in which each member runs a program of its own.
func startVersions(t *testing.T, programs [3]string) *cluster {
	t.Helper()
	return startWith(t, programs, nil, func(*cluster) {})
}

// startWith gives all members flags, and calls prepare before the first one has others.
func startWith(t *testing.T, programs [3]string, flags []string, prepare func(*cluster)) *cluster {
	t.Helper()
	c := &cluster{t: t}
	for i := range c.members {
		peer, client := testprocess.FreeAddress(t, firstPort), testprocess.FreeAddress(t, firstPort)
		c.members[i] = newMember(t, fmt.Sprint("--name=m", i+1), "--advertise=127.0.0.1", "--listen-peer="+peer, "--listen-client="+client, "--listen-ca=127.0.0.1:0")
		c.metrics[i] = testprocess.FreeAddress(t, firstPort)
		c.members[i].flags = slices.Concat(c.members[i].flags, flags, []string{"--listen-metrics=" + c.metrics[i]})
		c.members[i].program = programs[i]
		c.processes[i] = c.members[i].start(t)
		c.clients[i] = c.processes[i].newClient(t)
		t.Cleanup(func() { _ = c.clients[i].Close() })
		if i == 0 {
			prepare(c)
		} else {
			c.members[i].ctl(t, strings.Fields(c.members[0].ctl(t, "invite"))[1:]...)
		}
		c.remote.endpoints = append(c.remote.endpoints, client)
	}
	c.awaitHealthy()
	c.remote.tls = c.members[0].issueCertificate(t)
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
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	for {
		leader, err := c.checkHealth(ctx)
		if err == nil {
			return leader
		}
		select {
		case <-ctx.Done():
			c.t.Fatalf("the cluster is not healthy: %v", err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (c *cluster) checkHealth(ctx context.Context) (leader int, err error) {
	var ids []uint64
	var applied []uint64
	leaders := map[uint64]bool{}
	for i, client := range c.clients {
		short, cancel := context.WithTimeout(ctx, time.Second)
		s, err := client.Status(short, client.Endpoints()[0])
		cancel()
		if err != nil {
			return 0, fmt.Errorf("member %d: %w", i+1, err)
		}
		if s.IsLearner || s.Leader == 0 {
			return 0, fmt.Errorf("member %d: learner %v, leader %x", i+1, s.IsLearner, s.Leader)
		}
		ids, applied, leaders[s.Leader] = append(ids, s.Header.MemberId), append(applied, s.RaftAppliedIndex), true
	}
	for id := range leaders {
		leader = slices.Index(ids, id)
	}
	if behind := slices.Max(applied) - slices.Min(applied); len(leaders) > 1 || leader < 0 || behind > 1000 {
		return 0, fmt.Errorf("%d leaders; members are %d applied entries apart", len(leaders), behind)
	}
	return leader, nil
}

// stop stops a member with SIGTERM and fails unless it exits with code 0.
func (c *cluster) stop(i int) {
	c.t.Helper()
	p := c.processes[i]
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		c.t.Fatal(err)
	}
	select {
	case <-p.exited:
	case <-time.After(timeout):
		c.t.Fatalf("member %d does not stop; its log:\n%s", i+1, p.output())
	}
	if code := p.cmd.ProcessState.ExitCode(); code != 0 {
		c.t.Errorf("member %d exited with code %d, want 0; its log:\n%s", i+1, code, p.output())
	}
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
	for _, h := range c.members {
		all = append(all, "unix://"+h.socket())
	}
	return all
}

// cutPower kills all members at once, as a power cut does, and starts them
// again.
func (c *cluster) cutPower(t *testing.T) {
	t.Helper()
	for _, p := range c.processes {
		_ = p.cmd.Process.Kill() // waited for below
	}
	for i, p := range c.processes {
		p.kill()
		c.processes[i] = c.members[i].launch(t)
	}
	for _, p := range c.processes {
		if !p.awaitReady(t) {
			t.Fatalf("cleatd exited with %v; its log:\n%s", p.cmd.ProcessState, p.output())
		}
	}
	c.awaitHealthy()
}
