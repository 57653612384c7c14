// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

func TestWide_LeavesOutARowWithAWrongResponseAndGoesOn(t *testing.T) {
	b := fakeBench(t, "")
	routes := []route{{"fake", &access{cleatTLS, overTCP}, nil}}
	var sizes []int
	f := fixture{"fixture", 3, steps(), []feature{
		reading("list", linear, routes, list(all, now)), // the fake server returns one key
		reading("get", constant, routes, getOne(0, now)).withSetup(func(_ context.Context, t *target) error {
			sizes = append(sizes, t.size)
			return nil
		}),
	}}
	var r report
	err := b.measureFixture(t.Context(), f, b.jobsOf(f), &r)
	if err == nil || !strings.Contains(err.Error(), "fixture: list via fake: cleat-mtls of size 3: got 1 keys, want 3") {
		t.Errorf("the error is %v", err)
	}
	if len(r.Wide) != 1 || r.Wide[0].name() != "fixture: get via fake" || r.Wide[0].growth() <= 0 || r.Wide[0].ratio(0) != 0 {
		t.Errorf("the rows are %+v, want that of get, with a growth and without a ratio", r.Wide)
	}
	if !slices.Equal(sizes, []int{3, 30}) {
		t.Errorf("the setup ran at the sizes %v", sizes)
	}
}

func TestWide_NamesEachRowOnce(t *testing.T) {
	b, seen := fakeBench(t, ""), map[string]bool{}
	for _, f := range fixtures() {
		for _, job := range b.jobsOf(f) {
			if seen[job.row.name()] {
				t.Errorf("two rows are named %q", job.row.name())
			}
			seen[job.row.name()] = true
		}
	}
}

func TestWideTables_RankByRatioAndByGrowthBeyondTheNeed(t *testing.T) {
	r := report{Wide: []wideRow{
		{"list", "TLS", 7, linear, [2]float64{10, 100}, [2]float64{20, 200}},
		{"get", "TLS", 7, constant, [2]float64{10, 30}, [2]float64{100, 100}},
		{"du", "cleatctl", 7, linear, [2]float64{10, 200}, [2]float64{}},
		{"get", "JSON", 7, constant, [2]float64{40, 40}, [2]float64{20, 10}},
		{"start", "trial", 0, constant, [2]float64{25, 0}, [2]float64{10, 0}},
	}}
	ranking := func(of table) (rows []string) {
		for _, cells := range of.rows {
			rows = append(rows, strings.Join(cells[:3], " "))
		}
		return rows
	}
	want := []string{"get JSON 4.00", "get TLS 3.00", "start trial 2.50", "du cleatctl 2.00", "list TLS 1.00"}
	if got := ranking(r.everyRowTable()); !slices.Equal(got, want) {
		t.Errorf("all rows: %q, want %q", got, want)
	}
	want = slices.Delete(want, 1, 2)
	if got := ranking(r.worstTable()); !slices.Equal(got, want) {
		t.Errorf("the worst features: %q, want %q", got, want)
	}
}

func TestJSONPath(t *testing.T) {
	for method, want := range map[string]string{
		pb.KV_Compact_FullMethodName:            "/v3/kv/compaction",
		pb.Watch_Watch_FullMethodName:           "/v3/watch",
		recipe.Election_Campaign_FullMethodName: "/v3/election/campaign",
	} {
		if got := jsonPath(method); got != want {
			t.Errorf("%s has the path %s, want %s", method, got, want)
		}
	}
}
