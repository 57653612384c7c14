// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// A table can be printed as text or as Markdown.
type table struct {
	title, note string
	head        []string
	rows        [][]string
}

// tables returns all tables that have rows.
func (r *report) tables() (all []table) {
	for _, t := range []table{r.targetTable(), r.ratioTable(), r.resultTable(), r.storageTable(), r.pauseTable(), r.catchUpTable(), r.leaseTable(), r.stalledTable(), r.largeRangeTable(), r.kubernetesTable(), r.agentTable(), r.idleTable(), r.layerTable()} {
		if len(t.rows) > 0 {
			all = append(all, t)
		}
	}
	return all
}

const floorNote = "The floor is a server with etcd's API, mutual TLS and grpc-go, but without raft or a store: it syncs puts to a file, in a cluster also to a follower's, sends their events and answers from memory."

func (r *report) ratioTable() table {
	t := table{title: "Ratios",
		note: "cleat over mutual TLS divided by etcd. Higher is better for throughput; lower is better for latency (p50, p99) and for the server's CPU time per operation.",
		head: []string{"workload", "throughput : etcd mTLS", "p50 : mTLS", "p99 : mTLS", "CPU : mTLS"}}
	plain := slices.ContainsFunc(r.Ratios, func(c comparison) bool { return c.ThroughputPlain > 0 })
	if plain {
		t.head = append(t.head, "throughput : etcd plain", "p50 : plain", "p99 : plain", "CPU : plain")
	}
	floor := slices.ContainsFunc(r.Ratios, func(c comparison) bool { return c.ThroughputFloor > 0 })
	if floor {
		t.head = append(t.head, "floor's throughput : etcd mTLS", "floor's CPU : mTLS")
		t.note += " " + floorNote
	}
	for _, c := range r.Ratios {
		cells := []string{c.Workload, ratioCell(c.Throughput), ratioCell(c.P50), ratioCell(c.P99), ratioCell(c.CPU)}
		if plain {
			cells = append(cells, ratioCell(c.ThroughputPlain), ratioCell(c.P50Plain), ratioCell(c.P99Plain), ratioCell(c.CPUPlain))
		}
		if floor {
			cells = append(cells, ratioCell(c.ThroughputFloor), ratioCell(c.CPUFloor))
		}
		t.rows = append(t.rows, cells)
	}
	return t
}

func (r *report) resultTable() table {
	t := table{title: "Results",
		note: "Other CPU: the share of the machine's CPU time that other processes used. Rounds with 8 % or more are left out; if all have it, the result is marked as noisy.",
		head: []string{"workload", "contender", "throughput/s", "p50 ms", "p99 ms", "CPU µs/op", "RSS MB", "other CPU", "clients' CPU µs/op"}}
	if r.Members > 1 {
		t.note = fmt.Sprintf("CPU and RSS are sums over %d members. Clients are spread over all of them. ", r.Members) + t.note
	}
	if slices.ContainsFunc(r.Results, func(each result) bool { return each.Contender == floorTLS }) {
		t.note = floorNote + " " + t.note
	}
	for _, each := range r.Results {
		m := each.Median
		t.rows = append(t.rows, []string{each.Workload, each.Contender, throughputCell(m.Throughput, each.Unit),
			latencyCell(m.P50), latencyCell(m.P99), formatFloat(m.CPU, 1), formatFloat(m.Memory/1e6, 0), noiseCell(m.OtherCPU), clientCell(m.ClientCPU)})
	}
	return t
}

func (r *report) leaseTable() table {
	t := table{title: "Leases",
		note: "Each lease has one key. CPU is the server's time per lease; for expiry it counts from the last keep-alive until the last key is deleted. Delay: from the end of the last TTL until then.",
		head: []string{"leases", "contender", "grants/s", "CPU µs per grant", "keep-alives/s", "CPU µs per keep-alive", "CPU µs per expiry", "delay", "RSS MB", "other CPU"}}
	for _, a := range r.Leases {
		t.rows = append(t.rows, []string{formatCount(float64(a.Leases)), a.Contender, formatCount(a.GrantRate), formatFloat(a.Grant, 1), formatCount(a.KeepAliveRate), formatFloat(a.KeepAlive, 1),
			formatFloat(a.Expire, 1), formatFloat(a.Late, 1) + " s", formatFloat(float64(a.Memory)/1e6, 0), noiseCell(a.OtherCPU)})
	}
	return t
}

func (r *report) largeRangeTable() table {
	t := table{title: "Puts beside large ranges",
		head: []string{"contender", "put p50, idle", "put p50, loaded", "put p99, idle", "put p99, loaded", "p99, loaded : idle", "peak RSS MB", "survived", "ranges answered", "refused", "failed", "other CPU"}}
	for _, c := range r.LargeRanges {
		t.note = fmt.Sprintf("%d clients on connections of their own read a range of %s MB (values of %d bytes) in a loop for %.0f s, while 10 others put 1,000 keys a second. Latency counts from when a put was due. Servers run with %s. The range clients share the cores with the server, at the lowest priority, and do not decode the answers.",
			c.Clients, formatCount(float64(c.Bytes)/1e6), largeRangeValue, loadedTime.Seconds(), memoryLimit)
		survived := "yes"
		if c.Survived < 1 {
			survived = "no"
		}
		t.rows = append(t.rows, []string{c.Contender, formatFloat(c.P50Idle, 2) + " ms", formatFloat(c.P50, 2) + " ms", formatFloat(c.P99Idle, 2) + " ms", formatFloat(c.P99, 2) + " ms",
			ratioCell(c.Ratio), formatFloat(c.Peak/1e6, 0), survived, formatFloat(c.Answered, 0), formatFloat(c.Refused, 0), formatFloat(c.Failed, 0), noiseCell(c.OtherCPU)})
	}
	return t
}

func (r *report) stalledTable() table {
	t := table{title: "Writes beside a watcher that stops reading",
		head: []string{"contender", "events/s without", "events/s with", "with : without", "CPU µs/event without", "CPU µs/event with",
			"RSS growth without", "RSS growth with", "watcher catches up in", "other CPU"}}
	for _, s := range r.Stalled {
		t.note = fmt.Sprintf("8 clients write %s events in transactions of 100 puts, to %s keys with one watcher each. The stalled watcher watches all keys.",
			formatCount(float64(s.Events)), formatCount(float64(s.Watchers)))
		t.rows = append(t.rows, []string{s.Contender, formatCount(s.Without), formatCount(s.With), formatFloat(s.Ratio, 2), formatFloat(s.CPUWithout, 1), formatFloat(s.CPUWith, 1),
			formatCount(s.GrowthWithout/1e6) + " MB", formatCount(s.GrowthWith/1e6) + " MB", formatFloat(s.CatchUp, 2) + " s", noiseCell(s.OtherCPU)})
	}
	return t
}

// text formats all tables for a terminal.
func (r *report) text() string {
	var b strings.Builder
	for _, t := range r.tables() {
		fmt.Fprintf(&b, "\n%s\n", strings.ToUpper(t.title))
		w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, strings.Join(t.head, "\t"))
		for _, cells := range t.rows {
			fmt.Fprintln(w, strings.Join(cells, "\t"))
		}
		_ = w.Flush() // A strings.Builder never fails.
	}
	fmt.Fprintf(&b, "\n%s\n", r.environment())
	return b.String()
}

// markdown returns the content of bench.md.
func (r *report) markdown() string {
	var b strings.Builder
	b.WriteString("# Benchmark results\n\nMeasured by `" + r.command() + "`. " + r.environment() + ".\n")
	if len(r.Ratios) > 0 && r.Axes == nil {
		b.WriteString("\n![ratios](bench.svg)\n")
	}
	for _, axis := range r.plottedAxes() {
		fmt.Fprintf(&b, "\n![by %s](%s)\n", axis, plotFile(axis))
	}
	for _, t := range r.tables() {
		fmt.Fprintf(&b, "\n## %s\n\n", t.title)
		if t.note != "" {
			b.WriteString(t.note + "\n\n")
		}
		fmt.Fprintf(&b, "| %s |\n|---|%s\n", strings.Join(t.head, " | "), strings.Repeat("---:|", len(t.head)-1))
		for _, cells := range t.rows {
			fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | "))
		}
	}
	return b.String()
}

func formatFloat(v float64, decimals int) string { return strconv.FormatFloat(v, 'f', decimals, 64) }

func formatPercent(share float64) string { return formatFloat(100*share, 0) + " %" }

// noiseCell marks a share that makes the result doubtful.
func noiseCell(share float64) string {
	if share >= noiseLimit {
		return formatPercent(share) + ", noisy"
	}
	return formatPercent(share)
}

func throughputCell(v float64, unit string) string {
	if v == 0 {
		return "–"
	}
	return formatCount(v) + " " + unit
}

func latencyCell(v float64) string {
	if v == 0 {
		return "–"
	}
	return formatFloat(v, 2)
}

func clientCell(cpu float64) string {
	if cpu == 0 {
		return "–"
	}
	return formatFloat(cpu, 1)
}

func ratioCell(v float64) string {
	if v == 0 {
		return "–"
	}
	return formatFloat(v, 2) + " ×"
}

// formatCount groups digits with commas. Below 100 it shows one decimal.
func formatCount(v float64) string {
	if v < 0 {
		return "-" + formatCount(-v)
	}
	if v < 100 {
		return formatFloat(v, 1)
	}
	digits := formatFloat(v, 0)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// command returns the command line that repeats the run.
func (r *report) command() string {
	if r.Args == "" {
		return "make bench"
	}
	return fmt.Sprintf("make bench BENCH='%s'", r.Args)
}

// storageTable has a column for each contender and, if cleat is one of them, a column
// for each ratio.
func (r *report) storageTable() table {
	t := table{title: "Storage", head: []string{""}}
	if len(r.Storage) == 0 {
		return t
	}
	first := r.Storage[0]
	t.note = fmt.Sprintf("%s keys of 32 bytes with values of %d, loaded by 8 clients in transactions of 100 puts. Write amplification: bytes written to the disk, with all background writes, per byte of keys and values.",
		formatCount(float64(first.Keys)), first.Value)
	for _, h := range r.Storage {
		t.head = append(t.head, h.Contender)
	}
	var compared []storageStats
	if first.Contender == cleatTLS {
		compared = r.Storage[1:]
	}
	for _, h := range compared {
		t.head = append(t.head, "cleat : "+h.Contender)
	}
	line := func(name, unit string, scale float64, decimals int, of func(storageStats) float64) {
		cells := []string{name}
		for _, h := range r.Storage {
			text := formatFloat(of(h)*scale, decimals)
			if decimals == 0 {
				text = formatCount(of(h) * scale)
			}
			cells = append(cells, text+unit)
		}
		for _, h := range compared {
			cells = append(cells, ratioCell(ratio(of(first), of(h))))
		}
		t.rows = append(t.rows, cells)
	}
	line("load", " keys/s", 1, 0, func(h storageStats) float64 { return h.LoadPerSecond })
	line("server CPU per key", " µs", 1, 1, func(h storageStats) float64 { return h.CPU })
	line("resident memory after load", " MB", 1e-6, 0, func(h storageStats) float64 { return h.Memory })
	line("peak resident memory", " MB", 1e-6, 0, func(h storageStats) float64 { return h.Peak })
	line("disk after load", " MB", 1e-6, 0, func(h storageStats) float64 { return h.Disk })
	line("write amplification, txns of 100 puts", "", 1, 2, func(h storageStats) float64 { return h.TxnAmplification })
	if first.PutAmplification > 0 {
		line("write amplification, single puts", "", 1, 2, func(h storageStats) float64 { return h.PutAmplification })
	}
	line("SIGTERM to exit", " s", 1, 2, func(h storageStats) float64 { return h.Stop })
	line("start to first linearizable get", " s", 1, 2, func(h storageStats) float64 { return h.Start })
	line("the same after SIGKILL", " s", 1, 2, func(h storageStats) float64 { return h.StartKilled })
	line("resident memory after that", " MB", 1e-6, 0, func(h storageStats) float64 { return h.StartMemory })
	line("disk after deleting and compacting all keys", " MB", 1e-6, 0, func(h storageStats) float64 { return h.DiskDeleted })
	settled, noise := []string{"disk usage settled after"}, []string{"other CPU during the load"}
	for _, h := range r.Storage {
		settled, noise = append(settled, formatFloat(h.SettledAfter, 2)+" s"), append(noise, noiseCell(h.OtherCPU))
	}
	none := make([]string, len(compared))
	t.rows = append(t.rows, append(settled, none...), append(noise, none...))
	return t
}

func (r *report) pauseTable() table {
	t := table{title: "Puts during compaction and snapshot",
		head: []string{"contender", "longest put, idle", "during compaction", "during snapshot", "put p99, idle", "p99 during snapshot", "compaction", "snapshot", "snapshot size", "snapshot CPU", "RSS MB", "other CPU"}}
	for _, p := range r.Pauses {
		t.note = formatCount(float64(p.Keys)) + " keys of 32 bytes with values of 256; a tenth of them have history. 10 clients put 1,000 keys a second. Latency counts from when a put was due."
		t.rows = append(t.rows, []string{p.Contender, formatFloat(p.MaxIdle, 1) + " ms", formatFloat(p.MaxCompaction, 1) + " ms", formatFloat(p.MaxSave, 1) + " ms",
			formatFloat(p.P99Idle, 2) + " ms", formatFloat(p.P99, 2) + " ms", formatFloat(p.Compaction, 2) + " s", formatFloat(p.Save, 2) + " s",
			formatCount(p.Bytes/1e6) + " MB", formatFloat(p.CPU, 2) + " s", formatFloat(p.Memory/1e6, 0), noiseCell(p.OtherCPU)})
	}
	return t
}

func (r *report) catchUpTable() table {
	t := table{title: "Puts while a member catches up",
		head: []string{"contender", "longest put, idle", "while it catches up", "caught up in", "other CPU"}}
	for _, m := range r.CatchUps {
		t.note = fmt.Sprintf("The member has missed %s MB, more than the logs hold, and gets a snapshot. Meanwhile 10 clients put 1,000 keys a second. Latency counts from when a put was due.",
			formatCount(float64(m.Missed)/1e6))
		t.rows = append(t.rows, []string{m.Contender, formatFloat(m.MaxIdle, 1) + " ms", formatFloat(m.MaxCatchUp, 1) + " ms", formatFloat(m.CaughtUp, 2) + " s", noiseCell(m.OtherCPU)})
	}
	return t
}
