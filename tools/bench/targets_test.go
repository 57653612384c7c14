// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"testing"
)

func TestTargets_MustBeReachedAgainstBothEtcds(t *testing.T) {
	for _, c := range []struct {
		name                string
		cleat, tls, plain   stats
		throughput, reached string
	}{
		{"above both", stats{Throughput: 40, CPU: 1}, stats{Throughput: 10, CPU: 10}, stats{Throughput: 20, CPU: 2}, "yes", "yes"},
		{"equal to the target", stats{Throughput: 35, CPU: 3}, stats{Throughput: 10, CPU: 10}, stats{Throughput: 20, CPU: 4}, "yes", "yes"},
		{"below the target for plaintext", stats{Throughput: 40, CPU: 3}, stats{Throughput: 10, CPU: 10}, stats{Throughput: 40, CPU: 3}, "no", "no"},
		{"no etcd in plaintext", stats{Throughput: 34, CPU: 1}, stats{Throughput: 10, CPU: 10}, stats{}, "no", "yes"},
	} {
		r, m := new(report), workload{name: "put, 1,000 clients"}
		r.add(m, cleatTLS, c.cleat)
		r.add(m, etcdTLS, c.tls)
		r.add(m, etcdPlain, c.plain)
		rows := r.targetTable().rows
		if len(rows) != 2 || rows[0][5] != c.throughput || rows[1][5] != c.reached {
			t.Errorf("%s: %q", c.name, rows)
		}
	}
}

func TestTargets_ShowANarrowMiss(t *testing.T) {
	r, w := &report{Aims: true}, workload{name: "put, 1 client"}
	r.add(w, cleatTLS, stats{P50: 0.603})
	r.add(w, etcdTLS, stats{P50: 1})
	want := []string{"put, 1 client: p50", "0.603 ×", "≤ 0.60 ×", "no"}
	if rows := r.targetTable().rows; len(rows) != 1 || !slices.Equal(rows[0], want) {
		t.Errorf("got %q, want %q", rows, want)
	}
}

// A target for an unknown workload would never be missed.
func TestTargets_NameExistingWorkloads(t *testing.T) {
	for members, all := range map[int][]scenario{1: memberScenarios(100_000), 3: clusterScenarios()} {
		r := &report{Members: members}
		for _, sc := range all {
			for _, m := range sc.workloads {
				for _, c := range []string{cleatTLS, etcdTLS, etcdPlain} {
					r.add(m, c, stats{1, 1, 1, 1, 1, 0, 1})
				}
			}
		}
		for _, c := range []string{cleatTLS, etcdTLS, etcdPlain} {
			r.Storage = append(r.Storage, storageStats{Contender: c, Memory: 1, Start: 1, TxnAmplification: 1, PutAmplification: 1})
			r.Pauses = append(r.Pauses, pauseStats{Contender: c, MaxSave: 1, MaxCompaction: 1})
			r.CatchUps = append(r.CatchUps, catchUpStats{Contender: c, MaxCatchUp: 1})
		}
		shown := r.targetTable().rows
		for _, a := range r.targets() {
			if !slices.ContainsFunc(shown, func(cells []string) bool { return cells[0] == a.name }) {
				t.Errorf("%d members: no workload for %s", members, a.name)
			}
		}
	}
}
