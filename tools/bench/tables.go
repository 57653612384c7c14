// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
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
	for _, t := range append([]table{r.ratioTable(), r.resultTable()}, r.separateTables()...) {
		if len(t.rows) > 0 {
			all = append(all, t)
		}
	}
	return all
}

// separateTables each come from one workload.
func (r *report) separateTables() []table {
	return []table{r.applyTable(), r.floodTable(), r.storageTable(), r.backupTable(), r.podsTable(), r.catchUpTable(), r.kubernetesTable(), r.recordTable(), r.worstTable(), r.everyRowTable()}
}

func (r *report) ratioTable() table {
	t := table{title: "Ratios",
		note: "cleat divided by etcd, both over mutual TLS unless a column says otherwise. Higher is better for throughput; lower is better for latency (p50, p99) and for the server's CPU time per operation.",
		head: []string{"workload", "throughput", "p50", "p99", "CPU", "throughput : etcd in plaintext", "CPU : etcd in plaintext"}}
	for _, c := range r.Ratios {
		t.rows = append(t.rows, []string{c.Workload, ratioCell(c.Throughput), ratioCell(c.P50), ratioCell(c.P99), ratioCell(c.CPU),
			ratioCell(c.ThroughputPlain), ratioCell(c.CPUPlain)})
	}
	return t
}

func (r *report) resultTable() table {
	t := table{title: "Results",
		note: "With three members, CPU time and memory are sums over them. Other CPU is the share of the machine's CPU time that other processes used. " +
			"Rounds with 8 % or more are left out; if all have it, the result is marked as noisy.",
		head: []string{"workload", "contender", "throughput/s", "p50 ms", "p99 ms", "CPU µs/op", "anonymous MB", "working set MB", "file-backed MB", "other CPU", "clients' CPU µs/op"}}
	for _, each := range r.Results {
		m := each.Median
		t.rows = append(t.rows, []string{each.Workload, each.Contender, throughputCell(m.Throughput, each.Unit), latencyCell(m.P50), latencyCell(m.P99),
			formatFloat(m.CPU, 1), formatFloat(m.Anonymous/1e6, 0), workingSetCell(m.WorkingSet), formatFloat(m.FileBacked/1e6, 0), noiseCell(m.OtherCPU), formatFloat(m.ClientCPU, 1)})
	}
	return t
}

// A column is the result of one contender in a long measurement.
type column interface {
	noisy
	contender() string
}

// A row is one figure of each column.
type row[T column] struct {
	name, unit string
	decimals   int
	of         func(T) float64
}

// sideBySide makes a table with a column for each contender and, if there are two, one
// for their ratio.
func sideBySide[T column](title, note string, columns []T, rows []row[T]) table {
	if len(columns) == 0 {
		return table{}
	}
	t := table{title: title, note: note}
	line := func(name string, cell func(T) string, last string) []string {
		cells := []string{name}
		for _, c := range columns {
			cells = append(cells, cell(c))
		}
		if len(columns) == 2 {
			cells = append(cells, last)
		}
		return cells
	}
	t.head = line("", T.contender, "ratio")
	for _, r := range rows {
		t.rows = append(t.rows, line(r.name, func(c T) string {
			if r.of(c) == 0 && strings.Contains(r.name, "working set") {
				return workingSetCell(0)
			}
			if r.decimals == 0 && r.of(c) >= 100 {
				return formatCount(r.of(c)) + r.unit
			}
			return formatFloat(r.of(c), r.decimals) + r.unit
		}, ratioCell(ratio(r.of(columns[0]), r.of(columns[len(columns)-1])))))
	}
	t.rows = append(t.rows, line("other CPU", func(c T) string { return noiseCell(c.noise()) }, ""))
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
	fmt.Fprintf(&b, "\n%s\n%s\n", r.environment(), r.workingSetNote())
	return b.String()
}

// markdown returns the content of bench.md.
func (r *report) markdown() string {
	var b strings.Builder
	b.WriteString("# Benchmark results\n\n" + r.origin() + "\n\n" + r.workingSetNote() + "\n")
	for _, t := range r.tables() {
		b.WriteString(t.markdown())
	}
	return b.String()
}

func (r *report) origin() string {
	return "Measured by `" + r.command() + "`. " + r.environment() + "."
}

// markdown returns a section of bench.md.
func (t table) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "\n## %s\n\n", t.title)
	if t.note != "" {
		b.WriteString(t.note + "\n\n")
	}
	fmt.Fprintf(&b, "| %s |\n|---|%s\n", strings.Join(t.head, " | "), strings.Repeat("---:|", len(t.head)-1))
	for _, cells := range t.rows {
		fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | "))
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

// workingSetCell has a dash if the member had no cgroup.
func workingSetCell(bytes float64) string {
	if bytes == 0 {
		return "–"
	}
	return formatFloat(bytes/1e6, 0)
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
