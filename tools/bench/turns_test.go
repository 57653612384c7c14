// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"testing"
	"time"
)

func TestTurns_AreForLoneClients(t *testing.T) {
	for name, want := range map[string]bool{
		"put, 1 client at a follower": true,
		"put, 1,000 clients":          false, "put, 100 connections": false, "idle, 1 second": false,
	} {
		if got := (scenario{workloads: []workload{{name: "put, 1 client"}, {name: name}}}).takesTurns(); got != want {
			t.Errorf("%s takes turns: %t", name, got)
		}
	}
}

func TestTurns_ShareAMachineThatSlowsDown(t *testing.T) {
	b := bench{window: 10 * turnWindow}
	calls := 0
	run := func(_ context.Context, s *session) (measurement, error) {
		operations := 300
		calls++
		if calls > 10 {
			operations = 100
		}
		return measurement{elapsed: s.window, cpu: s.window / 2, clientCPU: s.window / 4, latencies: make([]time.Duration, operations)}, nil
	}
	totals, err := b.measureInTurns(t.Context(), []*session{{}, {}}, workload{run: run})
	if err != nil || len(totals) != 2 {
		t.Fatalf("%d results, %v", len(totals), err)
	}
	for _, total := range totals {
		if got, want := total.stats(), (stats{Throughput: 1000, CPU: 500, ClientCPU: 250}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
