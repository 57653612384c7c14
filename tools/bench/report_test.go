// SPDX-License-Identifier: Apache-2.0

package main

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReport_RendersAgainFromRawResults(t *testing.T) {
	raw, tables := filepath.Join(t.TempDir(), "raw"), filepath.Join(t.TempDir(), "tables")
	want := sampleReport()
	if err := want.save(raw); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), []string{"-render", filepath.Join(raw, "bench.json"), "-out", tables}, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(tables, "bench.md")); err != nil || string(got) != want.markdown() {
		t.Errorf("bench.md differs from the first rendering (%v):\n%s", err, got)
	}
}

var update = flag.Bool("update", false, "update the golden files")

// sampleReport has rows in every table.
func sampleReport() *report {
	r := &report{
		Date: "2026-01-02", Rounds: 3, Seconds: 4,
		Machine:  machine{CPU: "Two & Co", Cores: 2, Memory: 25e9, Kernel: "6.1"},
		Versions: map[string]string{"cleat": "1.0", "etcd": "3.7.3", "client/v3": "v3.7.3", "go": "go1.26"},
		Storage: []storageStats{
			{cleatTLS, 1e6, 0.01, 98765, 12.3, 300e6, 350e6, 40e6, 600e6, 3.1, 40, 150, 19, 41, 0.3, 0.4, 2.5, 30e6, 35e6},
			{etcdTLS, 1e6, 0.09, 43210, 45.6, 400e6, 850e6, 500e6, 800e6, 2.6, 19, 1243, 8, 2191, 7.2, 8, 5, 600e6, 650e6},
		},
		Applies:  []applyStats{{1e5, "put of a random key", 9.5, 7, 0.02}, {1e6, "put of a random key", 21, 8.5, 0.09}},
		Floods:   []floodStats{{cleatTLS, 2, 3, 5, 1, 2, 4, 0, 4000, 150e6, 0.02}, {etcdTLS, 4, 300, 800, 2, 200, 700, 3, 2000, 50e6, 0.02}},
		CatchUps: []catchUpStats{{cleatTLS, 3.5, 11, 33, 0.02}},
		Kubernetes: []kubernetesStats{
			{cleatTLS, 100, 1500, 220, 12, 2, 9, 30, 3, 10, 3, 104, 0.4, 900e6, 950e6, 100e6, 2e9, 4, 50, 60, 0.02},
			{etcdTLS, 100, 1500, 220, 12, 4, 18, 90, 6, 20, 3, 104, 0.8, 1800e6, 0, 2e9, 3e9, 8, 500, 600, 0.02},
		},
	}
	put, keys := workload{name: "put, <1> client", unit: "puts"}, workload{name: "range", unit: "ranges"}
	// In the order of a run: by contender, then by workload.
	r.add(put, cleatTLS, stats{3000, 0.5, 2.25, 40, 61e6, 75e6, 30e6, 0.02, 55})
	r.add(keys, cleatTLS, stats{80, 10, 20, 2000, 61e6, 75e6, 30e6, 0.02, 0})
	r.add(put, etcdTLS, stats{1000, 1.5, 4, 160, 80e6, 99e6, 30e6, 0.02, 0})
	r.add(keys, etcdTLS, stats{20, 40, 90.5, 10000, 80e6, 99e6, 30e6, 0.02, 0})
	r.add(put, etcdPlain, stats{2000, 1, 3, 80, 70e6, 0, 30e6, 0.02, 0})
	r.sort([]scenario{{workloads: []workload{put, keys}}})
	r.computeRatios()
	return r
}

func TestReport_MatchesGoldenFiles(t *testing.T) {
	r := sampleReport()
	for name, got := range map[string]string{"report.txt": r.text(), "report.md": r.markdown()} {
		path := filepath.Join("testdata", name)
		if *update {
			if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if got != string(want) {
			t.Errorf("%s differs; run the test with -update and review the diff:\n%s", path, got)
		}
	}
}

func TestReport_Ratios(t *testing.T) {
	r := sampleReport()
	want := []comparison{
		{Workload: "put, <1> client", Throughput: 3, P50: 0.5 / 1.5, P99: 2.25 / 4, CPU: 0.25,
			ThroughputPlain: 1.5, CPUPlain: 0.5},
		{Workload: "range", Throughput: 4, P50: 0.25, P99: 20 / 90.5, CPU: 0.2},
	}
	if len(r.Ratios) != 2 || r.Ratios[0] != want[0] || r.Ratios[1] != want[1] {
		t.Errorf("got %+v, want %+v", r.Ratios, want)
	}
}

func TestReport_SortsResultsByWorkload(t *testing.T) {
	var order []string
	for _, w := range sampleReport().Results {
		order = append(order, w.Workload[:1]+w.Contender)
	}
	if got := strings.Join(order, " "); got != "pcleat-mtls petcd-mtls petcd-plain rcleat-mtls retcd-mtls" {
		t.Error(got)
	}
}
