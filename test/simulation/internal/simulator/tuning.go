// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// tuning is the part of a plan that makes periodic tasks frequent and budgets small. A
// zero keeps the default.
type tuning struct {
	hashInterval, retention, leaseCheckpoint, diskPoll time.Duration
	sliceCost, memory                                  int
	auditLog                                           bool
	agentSocket                                        socketUse
	watchBuffers                                       watchBuffers
}

// socketUse says who connects to the Unix sockets of agents.
type socketUse string

const (
	unused    socketUse = ""
	forRoot   socketUse = "root"   // instead of the port
	forTenant socketUse = "tenant" // root keeps the port
)

func (t tuning) String() string {
	return fmt.Sprintf("hash interval %s, slices of %d, retention %s, lease checkpoints %s, memory %d, agents' socket %q, %+v",
		t.hashInterval, t.sliceCost, t.retention, t.leaseCheckpoint, t.memory, t.agentSocket, t.watchBuffers)
}

func (p *plan) drawTuning() {
	d, t := newDice(p.seed, 42), &p.tuning
	has := func(name string, oneIn int) bool { return d.oneIn(oneIn) || p.wants(name) }
	small := p.voters+p.learners <= 4                                                          // each member pays for these two
	rare := func(name string) bool { return has(name, 8) && (p.wants(name) || !p.wantsAny()) } // they exclude disasters
	if rare("corruption check") && small && !p.space.tight() {
		t.hashInterval, t.sliceCost = d.duration(3*time.Second, 8*time.Second).Round(time.Millisecond), d.bytes(500, 10_000)
	}
	if rare("automatic compaction") && small {
		t.retention = d.duration(2*time.Second, 8*time.Second).Round(time.Millisecond)
	}
	if has("lease checkpoints", 3) {
		t.leaseCheckpoint = d.duration(time.Second, 4*time.Second).Round(time.Millisecond)
	}
	if !p.space.tight() {
		t.diskPoll = 5 * time.Second // at ten a second, the polls take a third of a run's time
	}
	if has("little memory", 2) {
		t.memory = 128 << 20 // the least
	}
	t.agentSocket = pick(d, unused, forRoot, forTenant)
	if p.wants("tenants") {
		t.agentSocket, p.agents = forTenant, max(p.agents, 1)
	}
}

func (t tuning) configure(settings map[string]string) {
	if t.hashInterval > 0 {
		settings["hash-interval"] = t.hashInterval.String()
	}
	if t.retention > 0 {
		settings["auto-compaction-retention"] = t.retention.String()
	}
	if t.watchBuffers.progress > 0 {
		settings["watch-progress-interval"] = t.watchBuffers.progress.String()
	}
	settings["memory-bytes"] = fmt.Sprint(t.memory)
}

func (t tuning) steps() daemon.Steps {
	return daemon.Steps{
		LeaseCheckpoint: t.leaseCheckpoint, SliceCost: int64(t.sliceCost), DiskPoll: t.diskPoll, StreamWorkers: 4,
		PendingBytes: t.watchBuffers.pending, EventBytes: int64(t.watchBuffers.unsent), AgentCacheBytes: t.watchBuffers.agentCache,
	}
}

func (m *machine) dialSocket(ctx context.Context, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", m.path("socket"))
}

// logInTenant gives root a namespace at an agent's socket, if the plan has tenants. All
// simulated processes have one user of the machine, so it must not be called during the
// disasters, whose clients expect all keys at that socket.
func (c *cluster) logInTenant(ctx context.Context, m *machine) error {
	if c.plan.tuning.agentSocket != forTenant {
		return nil
	}
	return eventually(ctx, 15*time.Second, func(ctx context.Context) error {
		token, err := c.token(ctx, "token", "create", "--client", "root")
		if err != nil {
			return err
		}
		_, err = m.cleatctl(ctx, "login", "--agent", "--for", "root", "--namespace", workload.TenantPrefix, "--token", token, c.machines[0].address(caPort))
		return err
	})
}

// tenantDialer returns nil if the machine has no tenant.
func (m *machine) tenantDialer() func() *grpc.ClientConn {
	if m.role != agent || m.cluster.plan.tuning.agentSocket != forTenant {
		return nil
	}
	return func() *grpc.ClientConn { return m.newClient(insecure.NewCredentials(), m.dialSocket) }
}
