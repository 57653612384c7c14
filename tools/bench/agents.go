// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// agentStats are a member's costs for many programs, which connect to it directly or
// through the agents of their machines.
type agentStats struct {
	Agents      int     `json:"agents"` // 0: directly
	Programs    int     `json:"programs"`
	Connections float64 `json:"connections"`
	CPU         float64 `json:"server_cpu_ms_per_s"`
	Memory      float64 `json:"rss_bytes"`
	OtherCPU    float64 `json:"cpu_share_of_others"`
}

func (a agentStats) noise() float64 { return a.OtherCPU }

const (
	agentPrograms = 1000
	agentMachines = 10

	// A program renews its lease at a third of the TTL, as etcd's client does.
	programTTL     = 9 // seconds
	programRenewal = programTTL * time.Second / 3
	// configInterval is how often a key changes that all programs watch.
	configInterval = time.Second
	configPrefix   = "config/"
	minAgentWindow = 4 * programRenewal
)

// agents compares 1,000 programs that connect directly with as many at ten agents.
func (b bench) agents(ctx context.Context, report *report) error {
	b.window = max(b.window, minAgentWindow)
	rounds := make([][]agentStats, 2)
	for round := range b.rounds {
		for i, agents := range []int{0, agentMachines} {
			got, err := retryNoisy(b.quick, func() (agentStats, error) { return b.measureAgents(ctx, agents) })
			if err != nil {
				return fmt.Errorf("%d agents: %w", agents, err)
			}
			rounds[i] = append(rounds[i], got)
			fmt.Fprintf(b.log, "round %d  %+v\n", round+1, got)
		}
	}
	for _, r := range rounds {
		report.Agents = append(report.Agents, medians(withoutNoise(r)))
	}
	return nil
}

func (b bench) measureAgents(ctx context.Context, agents int) (a agentStats, err error) {
	all, err := startCluster(ctx, b.joinableCleat(), b.root, 1)
	if err != nil {
		return a, err
	}
	defer all.close()
	m := all[0]
	machines, err := b.startAgents(ctx, m, agents)
	defer machines.close()
	if err != nil {
		return a, err
	}
	dial := func(program int) (*grpc.ClientConn, error) {
		if agents == 0 {
			return m.dial()
		}
		return grpc.NewClient("unix:"+machines[program%agents].socket(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	programs, ctx := errgroup.WithContext(ctx)
	ready := make(chan struct{})
	for i := range agentPrograms {
		programs.Go(func() error { return runProgram(ctx, i, dial, ready) })
		select { // one after the other: a crowd that starts is not what is measured
		case <-ready:
		case <-ctx.Done():
			return a, programs.Wait()
		}
	}
	programs.Go(func() error { return changeConfig(ctx, m) })
	from := time.Now().Add(programRenewal)
	used, err := meterWithAgents(ctx, m, machines, from, from.Add(b.window))
	if err != nil {
		return a, errors.Join(err, context.Cause(ctx))
	}
	connections, err := establishedConnections(m.address)
	stop()
	if failed := programs.Wait(); !errors.Is(failed, context.Canceled) {
		err = errors.Join(err, failed)
	}
	return agentStats{
		Agents: agents, Programs: agentPrograms, Connections: float64(connections),
		CPU: float64(used.cpu.Milliseconds()) / used.elapsed.Seconds(), Memory: float64(used.memory), OtherCPU: used.otherCPU,
	}, err
}

// joinableCleat is cleat with a certificate authority that agents reach.
func (b bench) joinableCleat() contender {
	c := b.contenders[slices.IndexFunc(b.contenders, func(c contender) bool { return c.name == cleatTLS })]
	plain := c.command
	c.command = func(m *member) (*exec.Cmd, error) {
		command, err := plain(m)
		command.Args = append(command.Args, "--listen-peer", "127.0.0.1:0", "--listen-ca", "127.0.0.1:0", "--advertise", "127.0.0.1")
		return command, err
	}
	return c
}

// startAgents starts n agents of a member's cluster.
func (b bench) startAgents(ctx context.Context, m *member, n int) (agents cluster, err error) {
	for range n {
		a, err := newMember(contender{name: "agent", command: cleatCommand(b.settings)}, b.root)
		if err != nil {
			return agents, err
		}
		agents = append(agents, a)
		a.cluster = cluster{a}
		if err := a.start(); err != nil {
			return agents, err
		}
		out, err := m.ctl(ctx, b.settings, "token", "create", "--client", "programs")
		if err != nil {
			return agents, err
		}
		login := append(strings.Fields(string(out))[1:], "--agent") // after the word cleatctl
		if err := a.retry(ctx, func() error {
			_, err := a.ctl(ctx, b.settings, login...)
			return err
		}); err != nil {
			return agents, err
		}
	}
	return agents, nil
}

// meterWithAgents leaves the agents' CPU time out of what others used.
func meterWithAgents(ctx context.Context, m *member, agents cluster, from, to time.Time) (usage, error) {
	if err := waitUntil(ctx, from); err != nil {
		return usage{}, err
	}
	before, err := sum(agents.pids(), cpuTime)
	if err != nil {
		return usage{}, err
	}
	running, err := startMeter(m.pid())
	if err != nil {
		return usage{}, err
	}
	if err := waitUntil(ctx, to); err != nil {
		return usage{}, err
	}
	used, err := running.stop()
	if err != nil {
		return usage{}, err
	}
	after, err := sum(agents.pids(), cpuTime)
	share := float64(after-before) / float64(used.elapsed*time.Duration(runtime.NumCPU()))
	used.otherCPU = max(used.otherCPU-share, 0)
	return used, err
}

// runProgram registers itself with a lease, which it renews, and watches the
// configuration until ctx ends.
func runProgram(ctx context.Context, program int, dial func(int) (*grpc.ClientConn, error), ready chan<- struct{}) error {
	conn, err := dial(program)
	if err != nil {
		return err
	}
	defer conn.Close()
	leases := pb.NewLeaseClient(conn)
	granted, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: programTTL})
	if err != nil {
		return err
	}
	registration := &pb.PutRequest{Key: fmt.Appendf(nil, "programs/%d", program), Value: []byte("up"), Lease: granted.ID}
	if _, err := pb.NewKVClient(conn).Put(ctx, registration); err != nil {
		return err
	}
	changes, err := watchConfig(ctx, conn)
	if err != nil {
		return err
	}
	renewals, err := leases.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	ready <- struct{}{}
	readers, ctx := errgroup.WithContext(ctx)
	readers.Go(func() error {
		for {
			if _, err := changes.Recv(); err != nil {
				return errors.Join(ctx.Err(), err)
			}
		}
	})
	readers.Go(func() error {
		for next := time.Now(); ; next = next.Add(programRenewal) {
			if err := waitUntil(ctx, next); err != nil {
				return err
			}
			if err := renewals.Send(&pb.LeaseKeepAliveRequest{ID: granted.ID}); err != nil {
				return errors.Join(ctx.Err(), err)
			}
			if r, err := renewals.Recv(); err != nil || r.TTL <= 0 {
				return errors.Join(ctx.Err(), err, errLeaseLost)
			}
		}
	})
	return readers.Wait()
}

func watchConfig(ctx context.Context, conn *grpc.ClientConn) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	all := &pb.WatchCreateRequest{Key: []byte(configPrefix), RangeEnd: []byte("config0")}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: all}}); err != nil {
		return nil, err
	}
	if r, err := stream.Recv(); err != nil || r.Canceled {
		return nil, fmt.Errorf("the server did not create the watcher: %w", err)
	}
	return stream, nil
}

// changeConfig changes a key that all programs watch, at intervals.
func changeConfig(ctx context.Context, m *member) error {
	conn, err := m.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	for next := time.Now(); ; next = next.Add(configInterval) {
		if err := waitUntil(ctx, next); err != nil {
			return err
		}
		if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(configPrefix + "main"), Value: []byte(value())}); err != nil {
			return errors.Join(ctx.Err(), err)
		}
	}
}

// establishedConnections counts the TCP connections that a server has accepted at
// an address.
func establishedConnections(address string) (n int, err error) {
	raw, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return 0, err
	}
	return countConnections(string(raw), address)
}

// countConnections reads the kernel's table, whose columns are a number, the local
// and the remote address, and the state: 01 is an established connection.
func countConnections(table, address string) (n int, err error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return 0, err
	}
	number, err := strconv.Atoi(port)
	if err != nil {
		return 0, err
	}
	local := fmt.Sprintf(":%04X", number)
	for line := range strings.Lines(table) {
		if columns := strings.Fields(line); len(columns) > 3 && strings.HasSuffix(columns[1], local) && columns[3] == "01" {
			n++
		}
	}
	return n, nil
}

func (r *report) agentTable() table {
	t := table{title: "Programs at agents",
		note: fmt.Sprintf("Each program renews a lease of %d s and watches a prefix in which a key changes every second. CPU is the member's time per second.", programTTL),
		head: []string{"programs", "agents", "connections", "CPU ms/s", "RSS MB", "connections : direct", "CPU : direct", "RSS : direct", "other CPU"}}
	for _, a := range r.Agents {
		direct := r.Agents[0]
		t.rows = append(t.rows, []string{formatCount(float64(a.Programs)), strconv.Itoa(a.Agents), formatFloat(a.Connections, 0), formatFloat(a.CPU, 0), formatFloat(a.Memory/1e6, 0),
			ratioCell(ratio(a.Connections, direct.Connections)), ratioCell(ratio(a.CPU, direct.CPU)), ratioCell(ratio(a.Memory, direct.Memory)), noiseCell(a.OtherCPU)})
	}
	return t
}
