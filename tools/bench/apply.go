// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
)

// applyStats are the time that cleat's apply goroutine takes for one kind of write.
type applyStats struct {
	Keys     int     `json:"keys"`
	Write    string  `json:"write"`
	Wall     float64 `json:"serial_us_per_write"`
	CPU      float64 `json:"goroutine_cpu_us_per_write"`
	OtherCPU float64 `json:"cpu_share_of_others"`
}

const applyWorkload = "apply"

// apply runs tools/applybench with a small store and a large one.
func (b bench) apply(ctx context.Context, report *report) error {
	if !b.workloadFilter.MatchString(applyWorkload) || !b.contenderFilter.MatchString(cleatTLS) {
		return nil
	}
	for _, keys := range []int{b.keys / 10, b.keys} {
		got, err := b.measureApply(ctx, keys)
		if err != nil {
			return fmt.Errorf("%s: %w", applyWorkload, err)
		}
		fmt.Fprintf(b.log, "%s  %+v\n", applyWorkload, got)
		report.Applies = slices.Concat(report.Applies, got)
	}
	return nil
}

func (b bench) measureApply(ctx context.Context, keys int) (all []applyStats, err error) {
	dir, err := os.MkdirTemp(b.root, "apply-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	m, err := startMeter()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, b.applybench, "-dir", dir, "-keys", fmt.Sprint(keys), "-updates", fmt.Sprint(b.keys/5))
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	m.machine += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime() // which is not other CPU
	used, err := m.stop()
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(out, &all)
	for i := range all {
		all[i].Keys, all[i].OtherCPU = keys, used.otherCPU
	}
	return all, err
}

func (r *report) applyTable() table {
	t := table{title: "The apply goroutine",
		note: "cleat's state machine applies batches of 256 writes without a pause, with keys of 32 bytes and values of 256, and without raft or clients. " +
			"Serial time is wall time: it includes the wait for the parallel look-ups, for a core, and for Pebble's throttle. CPU time is that of the goroutine alone. " +
			"The ceilings are their inverses, and so estimates: the first for this machine, the second for one on which the goroutine never waits. One round.",
		head: []string{"write", "keys", "serial µs/write", "CPU µs/write", "ceiling by serial time, writes/s", "ceiling by CPU time, writes/s", "other CPU"}}
	for _, a := range r.Applies {
		t.rows = append(t.rows, []string{a.Write, formatCount(float64(a.Keys)), formatFloat(a.Wall, 1), formatFloat(a.CPU, 1),
			ceilingCell(a.Wall), ceilingCell(a.CPU), noiseCell(a.OtherCPU)})
	}
	return t
}

// ceilingCell rounds down to thousands.
func ceilingCell(microseconds float64) string {
	return formatCount(float64(int(ratio(1000, microseconds)) * 1000))
}
