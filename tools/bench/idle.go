// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

// idleStats are what a contender uses while nobody sends requests: three members,
// and then one member with many open connections.
type idleStats struct {
	Contender        string  `json:"contender"`
	LeaderCPU        float64 `json:"leader_cpu_ms_per_s"`
	FollowerCPU      float64 `json:"follower_cpu_ms_per_s"`
	LeaderMemory     float64 `json:"leader_rss_bytes"`
	LeaderOwn        float64 `json:"leader_anonymous_bytes"` // without the pages of the program's file
	Written          float64 `json:"leader_written_bytes_per_s"`
	Connections      int     `json:"connections"`
	ConnectionMemory float64 `json:"connections_rss_bytes"`
	ConnectionCPU    float64 `json:"connections_cpu_ms_per_s"`
	OtherCPU         float64 `json:"cpu_share_of_others"`
}

func (i idleStats) noise() float64 { return i.OtherCPU }

const (
	idleConnections = 10_000
	// idleSettleTime leaves out what follows a start, and the work of the last
	// requests.
	idleSettleTime = 15 * time.Second
	minIdleWindow  = 30 * time.Second
)

// idle compares members without requests. The clusters of all contenders run at the
// same time: they hardly disturb one another, and other processes affect all alike.
func (b bench) idle(ctx context.Context, report *report) error {
	b.window = max(b.window, minIdleWindow)
	contenders := b.mtlsContenders()
	rounds := make([][]idleStats, len(contenders))
	for round := range b.rounds {
		got, err := b.measureIdleClusters(ctx, contenders)
		if err != nil {
			return err
		}
		for i, c := range contenders {
			if err := b.measureIdleConnections(ctx, c, &got[i]); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			rounds[i] = append(rounds[i], got[i])
			fmt.Fprintf(b.log, "round %d  %+v\n", round+1, got[i])
		}
	}
	for _, r := range rounds {
		report.Idle = append(report.Idle, medians(withoutNoise(r)))
	}
	for _, c := range b.contenders {
		if c.name != floorTLS {
			continue
		}
		floor := idleStats{Contender: c.name}
		if err := b.measureIdleConnections(ctx, c, &floor); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		report.Idle = append(report.Idle, floor)
	}
	return nil
}

func (b bench) measureIdleClusters(ctx context.Context, contenders []contender) ([]idleStats, error) {
	var clusters []cluster
	for _, c := range contenders {
		all, err := startCluster(ctx, c, b.root, 3)
		if err != nil {
			return nil, err
		}
		defer all.close()
		clusters = append(clusters, all)
	}
	if err := waitUntil(ctx, time.Now().Add(idleSettleTime)); err != nil {
		return nil, err
	}
	got := make([]idleStats, len(contenders))
	group, ctx := errgroup.WithContext(ctx)
	for i, c := range contenders {
		got[i].Contender = c.name
		group.Go(func() error { return b.measureIdleCluster(ctx, clusters[i], &got[i]) })
	}
	return got, group.Wait()
}

func (b bench) measureIdleCluster(ctx context.Context, all cluster, got *idleStats) error {
	if err := all.leaderFirst(ctx); err != nil { // it may have changed
		return err
	}
	leader := all[0].pid()
	written, err := bytesWritten(leader)
	if err != nil {
		return err
	}
	leading, err := startMeter(leader)
	if err != nil {
		return err
	}
	whole, err := startMeter(all.pids()...)
	if err != nil {
		return err
	}
	if err := waitUntil(ctx, time.Now().Add(b.window)); err != nil {
		return err
	}
	used, err := whole.stop()
	if err != nil {
		return err
	}
	own, err := leading.stop()
	if err != nil {
		return err
	}
	writtenNow, err := bytesWritten(leader)
	if err != nil {
		return err
	}
	anonymous, err := procStatus(leader, "RssAnon:")
	got.LeaderCPU = cpuPerSecond(own)
	got.FollowerCPU = (cpuPerSecond(used) - got.LeaderCPU) / float64(len(all)-1)
	got.LeaderMemory, got.LeaderOwn = float64(own.memory), float64(anonymous)
	got.Written = float64(writtenNow-written) / own.elapsed.Seconds()
	got.OtherCPU = used.otherCPU
	return err
}

// measureIdleConnections connects clients that each send one request.
func (b bench) measureIdleConnections(ctx context.Context, c contender, got *idleStats) error {
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, idleConnections)
	if err != nil {
		return err
	}
	defer s.close()
	used, err := s.meterWindow(ctx, time.Now().Add(idleSettleTime), time.Now().Add(idleSettleTime+b.window))
	got.Connections, got.ConnectionMemory, got.ConnectionCPU = idleConnections, float64(used.memory), cpuPerSecond(used.usage)
	return err
}

// cpuPerSecond returns milliseconds of CPU time per second.
func cpuPerSecond(u usage) float64 { return milliseconds(u.cpu) / u.elapsed.Seconds() }

func (r *report) idleTable() table {
	t := table{title: "Idle members", head: []string{""}}
	if len(r.Idle) == 0 {
		return t
	}
	t.note = "Three members without requests, and one with open connections that have sent one request each. The floor is a gRPC server without data. CPU is milliseconds of CPU time per second."
	for _, i := range r.Idle {
		t.head = append(t.head, i.Contender)
	}
	compared := len(r.Idle) > 1 && r.Idle[0].Contender == cleatTLS && r.Idle[1].Contender == etcdTLS
	if compared {
		t.head = append(t.head, r.Idle[0].Contender+" : "+r.Idle[1].Contender)
	}
	line := func(name, unit string, scale float64, decimals int, of func(idleStats) float64) {
		cells := []string{name}
		for _, i := range r.Idle {
			if i.Contender == floorTLS && of(i) == 0 { // it forms no cluster
				cells = append(cells, "–")
				continue
			}
			cells = append(cells, formatFloat(of(i)*scale, decimals)+unit)
		}
		if compared {
			cells = append(cells, ratioCell(ratio(of(r.Idle[0]), of(r.Idle[1]))))
		}
		t.rows = append(t.rows, cells)
	}
	line("leader: CPU", " ms/s", 1, 1, func(i idleStats) float64 { return i.LeaderCPU })
	line("follower: CPU", " ms/s", 1, 1, func(i idleStats) float64 { return i.FollowerCPU })
	line("leader: resident memory", " MB", 1e-6, 0, func(i idleStats) float64 { return i.LeaderMemory })
	line("leader: the same without the program's file", " MB", 1e-6, 0, func(i idleStats) float64 { return i.LeaderOwn })
	line("leader: written to disk", " KB/s", 1e-3, 1, func(i idleStats) float64 { return i.Written })
	connections := fmt.Sprintf("%s connections: ", formatCount(float64(r.Idle[0].Connections)))
	line(connections+"resident memory", " MB", 1e-6, 0, func(i idleStats) float64 { return i.ConnectionMemory })
	line(connections+"CPU", " ms/s", 1, 1, func(i idleStats) float64 { return i.ConnectionCPU })
	return t
}
