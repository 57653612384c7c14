// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"testing"
)

func TestAxes_PointsMatchWorkloads(t *testing.T) {
	a := axes{Keys: []int{10}, Connections: []int{1, 10}, Watchers: []int{10, 1000}, Values: []int{16}}
	var want, got []string
	for _, p := range a.points() {
		want = append(want, p.name())
	}
	for _, sc := range a.scenarios() {
		for _, w := range sc.workloads {
			got = append(got, w.name)
		}
	}
	if !slices.Equal(got, want) || !slices.Contains(got, "put, 1 connection") || !slices.Contains(got, "put, 1,000 watchers") {
		t.Errorf("workloads %q, points %q", got, want)
	}
}
