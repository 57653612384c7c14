// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/xml"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestRatioPlot_IsXML(t *testing.T) {
	for name, r := range map[string]*report{"full": sampleReport(), "empty": {}} {
		d := xml.NewDecoder(strings.NewReader(r.ratioPlot()))
		for {
			_, err := d.Token()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
	}
}

func TestRatioPlot_BarsStayInside(t *testing.T) {
	r := &report{Ratios: []comparison{{Workload: "wild", Throughput: 37.2, CPU: 0.01}, {Workload: "slow", Throughput: 0.2, CPU: 4}}}
	d := xml.NewDecoder(strings.NewReader(r.ratioPlot()))
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			return
		}
		if start, ok := token.(xml.StartElement); ok && start.Name.Local == "rect" {
			var rect struct {
				X     float64 `xml:"x,attr"`
				Width float64 `xml:"width,attr"`
			}
			if err := d.DecodeElement(&rect, &start); err != nil {
				t.Fatal(err)
			}
			if rect.X+rect.Width > plotRight || rect.Width < 0 {
				t.Errorf("a bar ends at %v", rect.X+rect.Width)
			}
		}
	}
}

// scaleReport has results on two axes.
func scaleReport() *report {
	r := &report{Axes: &axes{Keys: []int{10, 1000, 100_000}, Connections: []int{1}}}
	for _, p := range r.Axes.points() {
		if p.Op == "start" {
			continue
		}
		w := p.workload(nil)
		r.add(w, cleatTLS, stats{Throughput: 1000, P50: 1, CPU: float64(p.At), Memory: 50e6})
		r.add(w, etcdTLS, stats{Throughput: 100, P50: 10, CPU: float64(10 * p.At), Memory: 500e6})
	}
	return r
}

func TestScalePlot_PointsStayInside(t *testing.T) {
	r := scaleReport()
	if got := r.plottedAxes(); !slices.Equal(got, []string{axisKeys, axisConnections}) {
		t.Fatalf("axes %q", got)
	}
	for _, axis := range r.plottedAxes() {
		lines := 0
		d := xml.NewDecoder(strings.NewReader(r.scalePlot(axis)))
		var width, height float64
		for {
			token, err := d.Token()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				t.Fatal(err)
			}
			start, ok := token.(xml.StartElement)
			if !ok {
				continue
			}
			switch attrs := attributes(start); start.Name.Local {
			case "svg":
				width, height = number(t, attrs["width"]), number(t, attrs["height"])
			case "polyline":
				lines++
				for point := range strings.FieldsSeq(attrs["points"]) {
					x, y, _ := strings.Cut(point, ",")
					if x, y := number(t, x), number(t, y); x < panelLeft || x > width || y < scaleTop || y > height {
						t.Errorf("%s: a point at %v, %v outside %v, %v", axis, x, y, width, height)
					}
				}
			}
		}
		if want := 2 * 2 * len(panelMetrics); lines != want { // puts and gets of two contenders
			t.Errorf("%s: %d lines, want %d", axis, lines, want)
		}
	}
}

func attributes(e xml.StartElement) map[string]string {
	all := map[string]string{}
	for _, a := range e.Attr {
		all[a.Name.Local] = a.Value
	}
	return all
}

func number(t *testing.T, text string) float64 {
	t.Helper()
	v, err := strconv.ParseFloat(text, 64)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestDecades(t *testing.T) {
	for _, c := range []struct {
		values []float64
		want   decadeRange
	}{{[]float64{3, 40}, decadeRange{1, 100}}, {[]float64{10}, decadeRange{10, 100}}, {[]float64{0.02, 0.5}, decadeRange{0.01, 1}}} {
		got := wholeDecades(c.values)
		if ratio(got.from, c.want.from) < 0.999 || ratio(got.to, c.want.to) > 1.001 {
			t.Errorf("wholeDecades(%v) = %v, want %v", c.values, got, c.want)
		}
	}
	if got := (decadeRange{1, 100}).position(10); got != 0.5 {
		t.Errorf("position(10) = %v between 1 and 100, want 0.5", got)
	}
	for v, want := range map[float64]string{10: "10", 10_000: "10k", 65536: "64Ki", 1 << 20: "1Mi", 1e7: "10M", 0.5: "0.5"} {
		if got := formatShort(v); got != want {
			t.Errorf("formatShort(%v) = %q, want %q", v, got, want)
		}
	}
}
