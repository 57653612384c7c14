// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"slices"
)

// A wideRow has the CPU time of one operation in microseconds, at the usual size and at ten
// times that. It has 0 for what was not measured.
type wideRow struct {
	Feature   string     `json:"feature"`
	Interface string     `json:"interface"`
	Size      int        `json:"usual_size"`
	Need      float64    `json:"needed_growth"`
	Cleat     [2]float64 `json:"cleat_cpu_us"`
	Etcd      [2]float64 `json:"etcd_cpu_us"`
}

// wideTarget is the highest score that a row should have.
const wideTarget = 1.5

// name is what -run matches.
func (r wideRow) name() string { return r.Feature + " via " + r.Interface }

func (r wideRow) ratio(scale int) float64 { return ratio(r.Cleat[scale], r.Etcd[scale]) }
func (r wideRow) growth() float64         { return ratio(r.Cleat[1], r.Cleat[0]) }

// score is the worst of the two ratios and of the growth beyond the need.
func (r wideRow) score() float64 { return max(r.ratio(0), r.ratio(1), r.growth()/r.Need) }

func worstFirst(rows []wideRow) []wideRow {
	return slices.SortedStableFunc(slices.Values(rows), func(a, b wideRow) int { return cmp.Compare(b.score(), a.score()) })
}

func (r *report) worstTable() table {
	var worst []wideRow
	for _, row := range worstFirst(r.Wide) {
		if len(worst) < 10 && !slices.ContainsFunc(worst, func(w wideRow) bool { return w.Feature == row.Feature }) {
			worst = append(worst, row)
		}
	}
	return wideTable("The ten worst features", "Each feature appears with its worst interface.", worst)
}

func (r *report) everyRowTable() table {
	above := 0
	for _, row := range r.Wide {
		if row.score() > wideTarget {
			above++
		}
	}
	return wideTable("Every feature", fmt.Sprintf("CPU time of one operation, worst first. A ratio is cleat divided by etcd. Growth is the CPU time at ten times the size "+
		"divided by that at the usual size. The score is the highest of the two ratios and of the growth divided by the need; it is above %g in %d of %d rows.",
		wideTarget, above, len(r.Wide)), worstFirst(r.Wide))
}

func wideTable(title, note string, rows []wideRow) table {
	t := table{title: title, note: note,
		head: []string{"feature", "interface", "score", "size", "CPU µs", "ratio", "CPU µs at 10 ×", "ratio at 10 ×", "growth", "need", "etcd's growth"}}
	count := func(v float64) string {
		if v == 0 {
			return "–"
		}
		return formatCount(v)
	}
	for _, r := range rows {
		size := "–"
		if r.Size > 0 {
			size = fmt.Sprint(r.Size)
		}
		t.rows = append(t.rows, []string{r.Feature, r.Interface, formatFloat(r.score(), 2), size, count(r.Cleat[0]), ratioCell(r.ratio(0)),
			count(r.Cleat[1]), ratioCell(r.ratio(1)), ratioCell(r.growth()), formatFloat(r.Need, 0), ratioCell(ratio(r.Etcd[1], r.Etcd[0]))})
	}
	return t
}
