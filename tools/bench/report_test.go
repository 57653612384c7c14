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
	for name, content := range map[string]string{"bench.md": want.markdown(), "bench.svg": want.ratioPlot()} {
		got, err := os.ReadFile(filepath.Join(tables, name))
		if err != nil || string(got) != content {
			t.Errorf("%s differs from the first rendering (%v):\n%s", name, err, got)
		}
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
			{cleatTLS, 1e6, 256, 98765, 12.3, 300e6, 320e6, 600e6, 0.01, 1.5, 4.5, 0.5, 0.75, 1.25, 100e6, 64e6, 3},
			{etcdTLS, 1e6, 256, 43210, 45.6, 900e6, 950e6, 800e6, 0.01, 3, 9, 0.25, 2.5, 3.75, 950e6, 800e6, 1},
		},
		Pauses:      []pauseStats{{cleatTLS, 1e6, 350e6, 9, 8.5, 400e6, 5, 12, 2.4, 10, 30, 0.25, 20, 0.02}},
		CatchUps:    []catchUpStats{{cleatTLS, 426e6, 3.5, 11, 33, 0.02}},
		Leases:      []leaseStats{{cleatTLS, 1000, 30, 10, 20.5, 12345, 54321, 0.3, 70e6, 0.02}},
		Stalled:     []stalledStats{{cleatTLS, 1e6, 10_000, 100000, 98000, 0.98, 20, 21.5, 200e6, 210e6, 2.5, 0.35}},
		Agents:      []agentStats{{0, 1000, 1001, 140, 160e6, 0.02}, {10, 1000, 41, 35, 70e6, 0.02}},
		Idle:        []idleStats{{cleatTLS, 12, 8, 50e6, 12e6, 2000, 10_000, 400e6, 5, 0.02}, {etcdTLS, 15, 10, 40e6, 18e6, 4000, 10_000, 800e6, 6, 0.02}},
		LargeRanges: []largeRangeStats{{cleatTLS, 50, 100e6, 1, 5, 2, 20, 4, 500e6, 1, 123, 4, 0, 0.02}},
	}
	put, keys := workload{name: "put, <1> client", unit: "puts"}, workload{name: "range", unit: "ranges"}
	// In the order of a run: by contender, then by workload.
	r.add(put, cleatTLS, stats{3000, 0.5, 2.25, 40, 61e6, 0.02, 55})
	r.add(keys, cleatTLS, stats{80, 10, 20, 2000, 61e6, 0.02, 0})
	r.add(put, etcdTLS, stats{1000, 1.5, 4, 160, 80e6, 0.02, 0})
	r.add(keys, etcdTLS, stats{20, 40, 90.5, 10000, 80e6, 0.02, 0})
	r.add(put, etcdPlain, stats{2000, 1, 3, 80, 70e6, 0.02, 0})
	r.add(put, floorTLS, stats{12345, 0.1, 0.2, 10, 30e6, 0.02, 0})
	r.sort([]scenario{{workloads: []workload{put, keys}}})
	r.computeRatios()
	return r
}

func TestReport_MatchesGoldenFiles(t *testing.T) {
	r := sampleReport()
	for name, got := range map[string]string{"report.txt": r.text(), "report.md": r.markdown(), "report.svg": r.ratioPlot()} {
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
			ThroughputPlain: 1.5, P50Plain: 0.5, P99Plain: 0.75, CPUPlain: 0.5, ThroughputFloor: 12.345, CPUFloor: 0.0625},
		{Workload: "range", Throughput: 4, P50: 0.25, P99: 20 / 90.5, CPU: 0.2},
	}
	if len(r.Ratios) != 2 || r.Ratios[0] != want[0] || r.Ratios[1] != want[1] {
		t.Errorf("got %+v, want %+v", r.Ratios, want)
	}
}

func TestReport_OfClusters(t *testing.T) {
	r := &report{Members: 3, Args: "-members 3", Machine: machine{CPU: "x"}}
	m := workload{name: "put", unit: "puts"}
	r.add(m, cleatTLS, stats{Throughput: 2, P50: 1, CPU: 1})
	r.add(m, etcdTLS, stats{Throughput: 1, P50: 4, CPU: 2})
	r.computeRatios()
	text := r.markdown() + r.ratioPlot()
	for _, want := range []string{"make bench BENCH='-members 3'", "clusters of 3", "sums over 3 members", "3 members each", "| put | 2.00 × | 0.25 × | – | 0.50 × |"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	if strings.Contains(text, "plain") || strings.Contains(text, "floor") {
		t.Errorf("the text mentions contenders that did not run:\n%s", text)
	}
}

func TestReport_SortsResultsByWorkload(t *testing.T) {
	var order []string
	for _, w := range sampleReport().Results {
		order = append(order, w.Workload[:1]+w.Contender)
	}
	if got := strings.Join(order, " "); got != "pcleat-mtls petcd-mtls petcd-plain pfloor rcleat-mtls retcd-mtls" {
		t.Error(got)
	}
}
