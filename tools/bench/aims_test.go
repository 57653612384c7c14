// SPDX-License-Identifier: Apache-2.0

package main

import "testing"

// An aim for a workload that does not run would never be missed.
func TestAims_EachIsMeasured(t *testing.T) {
	s, err := parse([]string{"-aims"})
	if err != nil {
		t.Fatal(err)
	}
	r := &report{Aims: true}
	for _, sc := range s.scenarios() {
		for _, w := range sc.workloads {
			r.add(w, cleatTLS, stats{Throughput: 30, P50: 1, P99: 1, CPU: 100})
			r.add(w, etcdTLS, stats{Throughput: 10, P50: 2, P99: 2, CPU: 1000})
		}
	}
	for _, c := range []string{cleatTLS, etcdTLS} {
		r.Idle = append(r.Idle, idleStats{Contender: c, LeaderCPU: 1, LeaderMemory: 1, ConnectionMemory: 1})
		r.CatchUps = append(r.CatchUps, catchUpStats{Contender: c, MaxCatchUp: 1})
	}
	rows := r.targetTable().rows
	if len(rows) != len(aims()) {
		t.Errorf("%d of %d aims are measured", len(rows), len(aims()))
	}
}
