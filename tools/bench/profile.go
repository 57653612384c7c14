// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A layer is a part of cleat that uses CPU time. A stack belongs to the first layer
// with a matching function, so callees stand before their callers. The names of
// cleat's functions are checked by a test.
type layer struct {
	name      string
	functions *regexp.Regexp
}

var layers = []layer{
	{"garbage collector", regexp.MustCompile(`runtime\.(gcBgMarkWorker|gcAssistAlloc|bgsweep|bgscavenge)`)},
	{"Pebble: flushes and compactions", regexp.MustCompile(`pebble/v2\.\(\*DB\)\.(flush|compact|runCompaction)|sstable/blob\.\(\*FileWriter\)`)},
	{"apply: read the previous revision", regexp.MustCompile(`kv\.\(\*batchReader\)\.latest`)},
	{"apply: write to the memtable", regexp.MustCompile(`pebble/v2\.\(\*(DB|commitPipeline|memTable)\)`)},
	{"apply: other", regexp.MustCompile(`cleat/raft\.\(\*applier\)\.ApplyBatch`)},
	{"raft log", regexp.MustCompile(`cleat/raft/internal/storage\.\(\*Log\)|cleat/raft/logstore|hashicorp/raft-wal`)},
	{"raft: replication and queues", regexp.MustCompile(`hashicorp/raft\.|cleat/raft[./]`)},
	{"watches", regexp.MustCompile(`cleat/watch\.`)},
	{"decode requests", regexp.MustCompile(`cleat/api\.codec\.Unmarshal`)},
	{"request handling and reads", regexp.MustCompile(`cleat/(api\.\(\*Server\)|state|kv)\.`)},
	{"gRPC, TLS and kernel: write", regexp.MustCompile(`transport\.\(\*loopyWriter\)\.run`)},
	{"gRPC, TLS and kernel: read", regexp.MustCompile(`transport\.\(\*http2Server\)\.HandleStreams`)},
	{"gRPC: other", regexp.MustCompile(`google\.golang\.org/grpc`)},
	{"scheduler and other", regexp.MustCompile(``)},
}

// layerStats are the costs of one workload in each layer.
type layerStats struct {
	Workload string               `json:"measure"`
	CPU      map[string][]float64 `json:"cpu_us_per_op"` // by layer, then by round
}

// profileWorkloads runs the standard workloads, and those with large values, while cleat
// profiles itself.
func (b bench) profileWorkloads(ctx context.Context, r *report) error {
	all := b.scenarios()
	for i := range all {
		for j, w := range all[i].workloads {
			all[i].workloads[j].run = func(ctx context.Context, s *session) (measurement, error) { return s.profileWorkload(ctx, w, r) }
		}
	}
	return b.runScenarios(ctx, all, r)
}

// profileWorkload runs a workload, and adds CPU time by layer to the report.
func (s *session) profileWorkload(ctx context.Context, w workload, r *report) (measurement, error) {
	file := filepath.Join(s.member.dir, "profile")
	profiled := make(chan error, 1)
	go func() {
		err := waitUntil(ctx, time.Now().Add(s.warmup))
		if err == nil {
			err = s.member.profile(ctx, max(1, int(s.window.Seconds())), file)
		}
		profiled <- err
	}()
	m, err := w.run(ctx, s)
	if err := errors.Join(err, <-profiled); err != nil {
		return measurement{}, err
	}
	traces, err := exec.CommandContext(ctx, "go", "tool", "pprof", "-traces", s.cleatd, file).Output()
	if err != nil {
		return measurement{}, fmt.Errorf("read the profile: %w", err)
	}
	shares, err := layerShares(string(traces))
	if err != nil {
		return measurement{}, err
	}
	r.addLayers(w.name, shares, m.stats().CPU)
	return m, nil
}

// profile gets a CPU profile over so many seconds from the member's socket.
func (m *member) profile(ctx context.Context, seconds int, file string) error {
	c := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.socket())
	}}}
	defer c.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://cleat/debug/pprof/profile?seconds=%d", seconds), nil)
	if err != nil {
		return err
	}
	response, err := c.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("profile: %s: %s", response.Status, content)
	}
	if err != nil {
		return err
	}
	return os.WriteFile(file, content, 0o600)
}

// stackTime matches the first line of a stack after its labels, which begins with its
// time.
var stackTime = regexp.MustCompile(`(?m)^ *([0-9.]+(?:ms|us|s|mins))  `)

// layerShares reads the output of `pprof -traces`. It returns each layer's share of the
// CPU time.
func layerShares(traces string) (map[string]float64, error) {
	shares, total := make(map[string]float64), 0.0
	for stack := range strings.SplitSeq(traces, "-----------+") {
		match := stackTime.FindStringSubmatch(stack)
		if match == nil {
			continue
		}
		spent, err := time.ParseDuration(strings.Replace(match[1], "mins", "m", 1))
		if err != nil {
			return nil, fmt.Errorf("read the profile: %w", err)
		}
		i := slices.IndexFunc(layers, func(l layer) bool { return l.functions.MatchString(stack) })
		shares[layers[i].name] += spent.Seconds()
		total += spent.Seconds()
	}
	if total == 0 {
		return nil, errors.New("the profile is empty")
	}
	for name := range shares {
		shares[name] /= total
	}
	return shares, nil
}

// addLayers adds one round of a workload.
func (r *report) addLayers(workload string, shares map[string]float64, cpu float64) {
	i := slices.IndexFunc(r.Layers, func(l layerStats) bool { return l.Workload == workload })
	if i < 0 {
		i = len(r.Layers)
		r.Layers = append(r.Layers, layerStats{workload, make(map[string][]float64)})
	}
	for _, l := range layers {
		r.Layers[i].CPU[l.name] = append(r.Layers[i].CPU[l.name], shares[l.name]*cpu)
	}
}

func (r *report) layerTable() table {
	t := table{title: "CPU time by layer",
		note: "Microseconds of cleat's CPU time per operation.",
		head: []string{"layer"}}
	for _, l := range r.Layers {
		t.head = append(t.head, l.Workload)
	}
	if len(r.Layers) == 0 {
		return t
	}
	for _, l := range layers {
		cells := []string{l.name}
		for _, m := range r.Layers {
			cells = append(cells, formatFloat(median(m.CPU[l.name]), 1))
		}
		t.rows = append(t.rows, cells)
	}
	return t
}
