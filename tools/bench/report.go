// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"time"
)

// A report holds all results of a run. Its JSON is the file of raw results.
type report struct {
	Date       string            `json:"date"`
	Args       string            `json:"arguments"`
	Machine    machine           `json:"machine"`
	Versions   map[string]string `json:"versions"`
	Rounds     int               `json:"rounds"`
	Seconds    float64           `json:"seconds_per_phase"`
	Quick      bool              `json:"quick,omitempty"`
	NoCgroup   string            `json:"no_cgroup,omitempty"` // why the working set was not measured
	Results    []result          `json:"rows"`
	Ratios     []comparison      `json:"ratios"`
	Applies    []applyStats      `json:"apply,omitempty"`
	Floods     []floodStats      `json:"flood,omitempty"`
	Storage    []storageStats    `json:"storage,omitempty"`
	Backup     backupStats       `json:"backup,omitzero"`
	Pods       []podStats        `json:"pods,omitempty"`
	CatchUps   []catchUpStats    `json:"catch_up,omitempty"`
	Kubernetes []kubernetesStats `json:"kubernetes,omitempty"`
	Wide       []wideRow         `json:"wide,omitempty"`
	Record     recordStats       `json:"record,omitzero"`
}

type machine struct {
	CPU    string `json:"cpu"`
	Cores  int    `json:"cores"`
	Memory int64  `json:"memory_bytes"`
	Kernel string `json:"kernel"`
}

// A result is one workload with one contender.
type result struct {
	Workload  string  `json:"measure"`
	Unit      string  `json:"unit"`
	Contender string  `json:"contender"`
	Median    stats   `json:"median"`
	Rounds    []stats `json:"rounds"`
}

// A comparison has the ratios of cleat's medians to etcd's.
type comparison struct {
	Workload        string  `json:"measure"`
	Throughput      float64 `json:"throughput_to_etcd_mtls"`
	P50             float64 `json:"p50_to_etcd_mtls,omitempty"`
	P99             float64 `json:"p99_to_etcd_mtls,omitempty"`
	CPU             float64 `json:"cpu_to_etcd_mtls"`
	ThroughputPlain float64 `json:"throughput_to_etcd_plain,omitempty"`
	CPUPlain        float64 `json:"cpu_to_etcd_plain,omitempty"`
}

func newReport(ctx context.Context, s settings) *report {
	return &report{
		Args:    s.args,
		Date:    time.Now().UTC().Format(time.DateOnly),
		Machine: thisMachine(),
		Versions: map[string]string{
			"cleat":     versionOf(ctx, s.cleatd),
			"etcd":      versionOf(ctx, s.etcd),
			"client/v3": moduleVersion("go.etcd.io/etcd/client/v3"),
			"go":        runtime.Version(),
		},
		Rounds: s.rounds, Seconds: s.window.Seconds(), Quick: s.quick,
	}
}

// add adds one round of a workload.
func (r *report) add(w workload, contender string, s stats) {
	for i := range r.Results {
		if known := &r.Results[i]; known.Workload == w.name && known.Contender == contender {
			known.Rounds = append(known.Rounds, s)
			known.Median = medians(withoutNoise(known.Rounds))
			return
		}
	}
	r.Results = append(r.Results, result{w.name, w.unit, contender, s, []stats{s}})
}

func (r *report) stats(workload, contender string) (stats, bool) {
	for _, each := range r.Results {
		if each.Workload == workload && each.Contender == contender {
			return each.Median, true
		}
	}
	return stats{}, false
}

// workloads returns the names of all workloads. The results must be sorted.
func (r *report) workloads() (names []string) {
	for _, each := range r.Results {
		if len(names) == 0 || names[len(names)-1] != each.Workload {
			names = append(names, each.Workload)
		}
	}
	return names
}

// sort brings the results of each workload together. They were added by round and
// contender.
func (r *report) sort(order []scenario) {
	var sorted []result
	for _, sc := range order {
		for _, w := range sc.workloads {
			for _, each := range r.Results {
				if each.Workload == w.name {
					sorted = append(sorted, each)
				}
			}
		}
	}
	r.Results = sorted
}

// computeRatios compares all workloads that ran with both cleat and etcd.
func (r *report) computeRatios() {
	r.Ratios = nil
	for _, name := range r.workloads() {
		cleat, measured := r.stats(name, cleatTLS)
		tls, comparable := r.stats(name, etcdTLS)
		if !measured || !comparable {
			continue
		}
		plain, _ := r.stats(name, etcdPlain)
		r.Ratios = append(r.Ratios, comparison{
			Workload:   name,
			Throughput: ratio(cleat.Throughput, tls.Throughput), P50: ratio(cleat.P50, tls.P50),
			P99: ratio(cleat.P99, tls.P99), CPU: ratio(cleat.CPU, tls.CPU),
			ThroughputPlain: ratio(cleat.Throughput, plain.Throughput), CPUPlain: ratio(cleat.CPU, plain.CPU),
		})
	}
}

// save writes the raw results to bench.json in dir.
func (r *report) save(dir string) error {
	raw, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(dir, "bench.json", string(raw)+"\n")
}

func loadReport(path string) (*report, error) {
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r := new(report)
	if err := json.Unmarshal(raw, r); err != nil {
		return nil, fmt.Errorf("read the raw results in %s: %w", path, err)
	}
	return r, nil
}

// render writes the tables to bench.md in dir.
func (r *report) render(dir string) error {
	return writeFile(dir, "bench.md", r.markdown())
}

func writeFile(dir, name, content string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644)
}

// thisMachine leaves fields empty that /proc does not have.
func thisMachine() machine {
	m := machine{Cores: runtime.NumCPU()}
	cpus, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(cpus)) {
		if name, model, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			m.CPU = strings.TrimSpace(model)
			break
		}
	}
	memory, _ := os.ReadFile("/proc/meminfo")
	m.Memory, _ = parseKB(memory, "MemTotal:")
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	m.Kernel = strings.TrimSpace(string(kernel))
	return m
}

// versionOf returns the commit in the first line of --version, or that line's last
// word.
func versionOf(ctx context.Context, program string) string {
	out, err := exec.CommandContext(ctx, program, "--version").Output()
	if err != nil {
		return "unknown"
	}
	first, _, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	if _, after, found := strings.Cut(first, "commit "); found {
		commit, _, _ := strings.Cut(after, ",")
		return commit
	}
	return first[strings.LastIndexByte(first, ' ')+1:]
}

func moduleVersion(path string) string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	for _, m := range info.Deps {
		if m.Path == path {
			return m.Version
		}
	}
	return "unknown"
}

// workingSetNote says what the working set is, or why it is missing.
func (r *report) workingSetNote() string {
	if len(r.Wide) > 0 {
		return "The performance page describes the method."
	}
	if r.NoCgroup != "" {
		return "The working set was not measured, because the benchmark could not create a cgroup (" + r.NoCgroup + ")."
	}
	return "The working set is what a member's cgroup counts: its usage less its inactive file pages, as the kubelet reports it."
}

// environment describes machine, versions and length of the run in one line.
func (r *report) environment() string {
	rounds := "one round"
	if r.Rounds > 1 {
		rounds = fmt.Sprintf("medians of %d rounds", r.Rounds)
	}
	return fmt.Sprintf("%s · %s, %d cores shared with the client, %.0f GB, Linux %s · cleat %s · etcd %s · client/v3 %s · %s of %g s",
		r.Date, r.Machine.CPU, r.Machine.Cores, float64(r.Machine.Memory)/1e9, r.Machine.Kernel,
		r.Versions["cleat"], r.Versions["etcd"], r.Versions["client/v3"], rounds, r.Seconds)
}
