// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestScenarios_WithFloorLeaveNoFilesBehind(t *testing.T) {
	b := floorBench(t, "")
	r := newReport(t.Context(), b.settings)
	if err := b.runScenarios(t.Context(), memberScenarios(0), r); err != nil {
		t.Fatal(err)
	}
	r.sort(memberScenarios(0))
	if len(r.Results) != 13 {
		t.Fatalf("%d results, want 13: %v", len(r.Results), r.workloads())
	}
	for _, each := range r.Results {
		if len(each.Rounds) != 2 || each.Median.Memory == 0 {
			t.Errorf("%s: rounds %v, median %+v", each.Workload, each.Rounds, each.Median)
		}
	}
	left, err := filepath.Glob(filepath.Join(b.root, floorTLS+"-*"))
	if err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestScenario_CanceledStopsTheServer(t *testing.T) {
	b := floorBench(t, "")
	b.window = time.Hour
	ctx, cancel := context.WithCancel(t.Context())
	var server *member
	sc := scenario{connections: 1, prepare: func(_ context.Context, s *session) error {
		server = s.member
		cancel()
		return nil
	}, workloads: []workload{{"put", "puts", puts(1)}}}
	if err := b.runScenario(ctx, sc, b.contenders[0], 0, newReport(t.Context(), b.settings)); err == nil {
		t.Fatal("a canceled workload succeeded")
	}
	select {
	case <-server.done:
	default:
		t.Error("the server still runs")
	}
	if _, err := os.Stat(server.dir); !os.IsNotExist(err) {
		t.Errorf("the directory is still there: %v", err)
	}
}
