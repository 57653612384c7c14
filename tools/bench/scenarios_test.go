// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestScenarios_LeaveNoFilesBehind(t *testing.T) {
	b := fakeBench(t, "^(put|get|txn)")
	r := newReport(t.Context(), b.settings)
	if err := b.runScenarios(t.Context(), scenarios(), r); err != nil {
		t.Fatal(err)
	}
	r.sort(scenarios())
	if len(r.Results) != 4 {
		t.Fatalf("%d results, want 4: %v", len(r.Results), r.workloads())
	}
	for _, each := range r.Results {
		if len(each.Rounds) != 2 || each.Median.Anonymous == 0 || each.Median.FileBacked == 0 {
			t.Errorf("%s: rounds %v, median %+v", each.Workload, each.Rounds, each.Median)
		}
	}
	left, err := filepath.Glob(filepath.Join(b.root, cleatTLS+"-*"))
	if err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestScenario_CanceledStopsTheServer(t *testing.T) {
	b := fakeBench(t, "")
	b.window = time.Hour
	ctx, cancel := context.WithCancel(t.Context())
	var server *member
	sc := scenario{members: 1, connections: 1, prepare: func(_ context.Context, s *session) error {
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
