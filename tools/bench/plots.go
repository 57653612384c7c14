// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/xml"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Layout of the plot of ratios, in pixels.
const (
	plotWidth  = 860
	plotLeft   = 270 // where the bars begin
	plotRight  = 790 // where the longest bar ends
	plotTop    = 84
	plotRow    = 40
	plotBottom = 34
)

// style has colors for light and dark pages. The background is transparent.
const style = `<style>
  text { font: 13px system-ui, sans-serif; fill: #24292f }
  .title { font-size: 16px; font-weight: 600 } .dim { fill: #57606a; font-size: 12px }
  .throughput { fill: #0a7f6f } .cpu { fill: #d2792b }
  line { stroke: #8c959f; stroke-width: 1 } .one { stroke: #24292f; stroke-width: 1.5 } .limit { stroke: #8250df; stroke-width: 3 }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3 } .dim { fill: #9198a1 }
    .throughput { fill: #2fb5a0 } .cpu { fill: #e8995a }
    line { stroke: #484f58 } .one { stroke: #e6edf3 }
  }
</style>
`

// ratioPlot draws throughput and CPU time as ratios to etcd over mutual TLS, a pair of
// bars for each workload.
func (r *report) ratioPlot() string {
	most := 1.0
	for _, c := range r.Ratios {
		most = max(most, c.Throughput, c.CPU, c.ThroughputFloor)
	}
	most = math.Ceil(most*2) / 2
	at := func(ratio float64) float64 { return plotLeft + ratio/most*(plotRight-plotLeft) }
	bottom := plotTop + plotRow*len(r.Ratios)

	var b strings.Builder
	fmt.Fprintf(&b, "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\" viewBox=\"0 0 %d %d\" role=\"img\" aria-label=\"cleat's throughput and CPU time relative to etcd's\">\n%s",
		plotWidth, bottom+plotBottom, plotWidth, bottom+plotBottom, style)
	b.WriteString(label(16, 26, "title", r.title()))
	b.WriteString(bar(16, 42, 12, "throughput") + label(34, 53, "", "throughput: longer is better"))
	b.WriteString(bar(236, 42, 12, "cpu") + label(254, 53, "", "server CPU per operation: shorter is better"))
	if slices.ContainsFunc(r.Ratios, func(c comparison) bool { return c.ThroughputFloor > 0 }) {
		b.WriteString(mark(544, 40) + label(554, 53, "", "the floor's throughput"))
	}
	b.WriteString(axis(most, at, bottom))
	for i, c := range r.Ratios {
		y := float64(plotTop + plotRow*i)
		fmt.Fprintf(&b, "<text x=\"%d\" y=\"%.0f\" text-anchor=\"end\">%s</text>\n", plotLeft-12, y+23, escape(c.Workload))
		b.WriteString(bar(plotLeft, y+5, at(c.Throughput)-plotLeft, "throughput"))
		b.WriteString(label(at(c.Throughput)+6, y+15, "dim", formatFloat(c.Throughput, 2)))
		if c.ThroughputFloor > 0 {
			b.WriteString(mark(at(c.ThroughputFloor), y+3))
		}
		b.WriteString(bar(plotLeft, y+19, at(c.CPU)-plotLeft, "cpu"))
		b.WriteString(label(at(c.CPU)+6, y+29, "dim", formatFloat(c.CPU, 2)))
	}
	b.WriteString("</svg>\n")
	return b.String()
}

func (r *report) title() string {
	if r.Members > 1 {
		return fmt.Sprintf("cleat and etcd, %d members each, over mutual TLS (etcd = 1)", r.Members)
	}
	return "cleat and etcd over mutual TLS (etcd = 1)"
}

// axis draws a line at each whole ratio, a stronger one at 1.
func axis(most float64, at func(float64) float64, bottom int) string {
	var b strings.Builder
	step := max(1, math.Ceil(most/10))
	for v := 0.0; v <= most; v += step {
		class := "tick"
		if v == 1 {
			class = "one"
		}
		fmt.Fprintf(&b, "<line class=\"%s\" x1=\"%.1f\" y1=\"%d\" x2=\"%.1f\" y2=\"%d\"/>\n", class, at(v), plotTop, at(v), bottom)
		fmt.Fprintf(&b, "<text class=\"dim\" x=\"%.1f\" y=\"%d\" text-anchor=\"middle\">%g</text>\n", at(v), bottom+18, v)
	}
	return b.String()
}

func bar(x, y, width float64, class string) string {
	return fmt.Sprintf("<rect class=\"%s\" x=\"%.1f\" y=\"%.1f\" width=\"%.1f\" height=\"12\" rx=\"1.5\"/>\n", class, x, y, width)
}

// mark draws a line across a bar whose top is two pixels lower.
func mark(x, y float64) string {
	return fmt.Sprintf("<line class=\"limit\" x1=\"%.1f\" y1=\"%.1f\" x2=\"%.1f\" y2=\"%.1f\"/>\n", x, y, x, y+16)
}

func label(x, y float64, class, text string) string {
	return fmt.Sprintf("<text class=\"%s\" x=\"%.1f\" y=\"%.1f\">%s</text>\n", class, x, y, escape(text))
}

func escape(text string) string {
	var b strings.Builder
	_ = xml.EscapeText(&b, []byte(text)) // A strings.Builder never fails.
	return b.String()
}

// Layout of the plots of -scale, in pixels. Each has a panel for every operation and
// metric.
const (
	panelWidth  = 190
	panelHeight = 130
	panelLeft   = 62 // space for the scale
	panelTop    = 46 // space for the title
	scaleTop    = 66
)

const scaleStyle = `<style>
  polyline { fill: none; stroke-width: 2 } .cleat-mtls { stroke: #0a7f6f; fill: #0a7f6f } .etcd-mtls { stroke: #d2792b; fill: #d2792b }
  polyline.cleat-mtls, polyline.etcd-mtls { fill: none }
</style>
`

var panelMetrics = []struct {
	name string
	of   func(stats) float64
}{
	{"operations/s", func(f stats) float64 { return f.Throughput }},
	{"p50, ms", func(f stats) float64 { return f.P50 }},
	{"server CPU, µs/op", func(f stats) float64 { return f.CPU }},
	{"resident memory, MB", func(f stats) float64 { return f.Memory / 1e6 }},
}

// points returns those that have results.
func (r *report) points() (all []point) {
	if r.Axes == nil {
		return nil
	}
	for _, s := range r.Axes.points() {
		if _, measured := r.stats(s.name(), cleatTLS); measured {
			all = append(all, s)
		}
	}
	return all
}

func (r *report) plottedAxes() (all []string) {
	for _, s := range r.points() {
		if !slices.Contains(all, s.Axis) {
			all = append(all, s.Axis)
		}
	}
	return all
}

func plotFile(axis string) string { return strings.ReplaceAll(axis, " ", "-") + ".svg" }

// scalePlot draws cleat and etcd on one axis, with a row of panels for each operation.
// All scales are logarithmic: a horizontal line is a constant cost, a straight one a
// power law.
func (r *report) scalePlot(axis string) string {
	points := slices.DeleteFunc(r.points(), func(p point) bool { return p.Axis != axis })
	var ops []string
	for _, p := range points {
		if !slices.Contains(ops, p.Op) {
			ops = append(ops, p.Op)
		}
	}
	width := len(panelMetrics)*(panelLeft+panelWidth) + 20
	height := scaleTop + len(ops)*(panelTop+panelHeight+20) + 10
	var b strings.Builder
	fmt.Fprintf(&b, "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\" viewBox=\"0 0 %d %d\" role=\"img\" aria-label=\"costs of cleat and etcd by %s\">\n%s%s",
		width, height, width, height, escape(axis), style, scaleStyle)
	b.WriteString(label(16, 26, "title", "cleat and etcd over mutual TLS, by "+axis))
	for i, name := range []string{cleatTLS, etcdTLS} {
		x := float64(16 + 130*i)
		fmt.Fprintf(&b, "<circle class=\"%s\" cx=\"%.0f\" cy=\"46\" r=\"4\"/>\n", name, x+6)
		b.WriteString(label(x+16, 51, "", name))
	}
	for row, op := range ops {
		along := slices.DeleteFunc(slices.Clone(points), func(p point) bool { return p.Op != op })
		for column, metric := range panelMetrics {
			x := float64(column*(panelLeft+panelWidth) + panelLeft)
			y := float64(scaleTop + row*(panelTop+panelHeight+20) + panelTop)
			b.WriteString(r.panel(x, y, op+": "+metric.name, along, metric.of))
		}
	}
	b.WriteString("</svg>\n")
	return b.String()
}

// panel draws one metric with its upper left corner at x and y. It is empty if nothing
// was measured.
func (r *report) panel(x, y float64, title string, along []point, of func(stats) float64) string {
	var xs, ys []float64
	for _, s := range along {
		xs = append(xs, float64(s.At))
		for _, name := range []string{cleatTLS, etcdTLS} {
			if f, ok := r.stats(s.name(), name); ok && of(f) > 0 {
				ys = append(ys, of(f))
			}
		}
	}
	if len(ys) == 0 {
		return ""
	}
	across, up := wholeDecades(xs), wholeDecades(ys)
	var b strings.Builder
	b.WriteString(label(x, y-10, "", title))
	for v := up.from; v <= up.to*1.01; v *= 10 {
		at := y + panelHeight*(1-up.position(v))
		fmt.Fprintf(&b, "<line x1=\"%.1f\" y1=\"%.1f\" x2=\"%.1f\" y2=\"%.1f\"/>\n", x, at, x+panelWidth, at)
		fmt.Fprintf(&b, "<text class=\"dim\" x=\"%.1f\" y=\"%.1f\" text-anchor=\"end\">%s</text>\n", x-6, at+4, formatShort(v))
	}
	for _, s := range along {
		fmt.Fprintf(&b, "<text class=\"dim\" x=\"%.1f\" y=\"%.1f\" text-anchor=\"middle\">%s</text>\n",
			x+panelWidth*across.position(float64(s.At)), y+panelHeight+16, formatShort(float64(s.At)))
	}
	for _, name := range []string{cleatTLS, etcdTLS} {
		var points, dots []string
		for _, s := range along {
			f, ok := r.stats(s.name(), name)
			if !ok || of(f) <= 0 {
				continue
			}
			px, py := x+panelWidth*across.position(float64(s.At)), y+panelHeight*(1-up.position(of(f)))
			points = append(points, fmt.Sprintf("%.1f,%.1f", px, py))
			dots = append(dots, fmt.Sprintf("<circle class=\"%s\" cx=\"%.1f\" cy=\"%.1f\" r=\"3\"><title>%s: %s</title></circle>\n", name, px, py, name, formatShort(of(f))))
		}
		fmt.Fprintf(&b, "<polyline class=\"%s\" points=\"%s\"/>\n%s", name, strings.Join(points, " "), strings.Join(dots, ""))
	}
	return b.String()
}

// A decadeRange is a logarithmic scale that begins and ends at powers of ten.
type decadeRange struct{ from, to float64 }

func wholeDecades(values []float64) decadeRange {
	s := decadeRange{math.Pow(10, math.Floor(math.Log10(slices.Min(values)))), math.Pow(10, math.Ceil(math.Log10(slices.Max(values))))}
	if s.from == s.to {
		s.to *= 10
	}
	return s
}

// position returns the place of a value on the scale, from 0 to 1.
func (s decadeRange) position(v float64) float64 {
	return math.Log10(v/s.from) / math.Log10(s.to/s.from)
}

// formatShort abbreviates a number: 10k, 64Ki.
func formatShort(v float64) string {
	switch {
	case v >= 1<<20 && math.Mod(v, 1<<20) == 0:
		return fmt.Sprintf("%gMi", v/(1<<20))
	case v >= 1<<10 && math.Mod(v, 1<<10) == 0:
		return fmt.Sprintf("%gKi", v/(1<<10))
	case v >= 1e6:
		return fmt.Sprintf("%.3gM", v/1e6)
	case v >= 1e3:
		return fmt.Sprintf("%.3gk", v/1e3)
	}
	return fmt.Sprintf("%.3g", v)
}
