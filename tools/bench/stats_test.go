// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
	"time"
)

func TestPercentile(t *testing.T) {
	hundred := make([]time.Duration, 100)
	for i := range hundred {
		hundred[i] = time.Duration(i + 1)
	}
	for _, c := range []struct {
		name   string
		sorted []time.Duration
		p      int
		want   time.Duration
	}{
		{"none", nil, 50, 0},
		{"a single value is every percentile", hundred[:1], 99, 1},
		{"the lower of two is the median", hundred[:2], 50, 1},
		{"the upper of two is above the median", hundred[:2], 51, 2},
		{"half of a hundred", hundred, 50, 50},
		{"all but one of a hundred", hundred, 99, 99},
		{"all", hundred, 100, 100},
		{"the lowest", hundred, 0, 1},
	} {
		if got := percentile(c.sorted, c.p); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}

func TestMedian(t *testing.T) {
	for _, c := range []struct {
		values []float64
		want   float64
	}{{nil, 0}, {[]float64{4}, 4}, {[]float64{9, 1, 5}, 5}, {[]float64{4, 1, 3, 2}, 2.5}} {
		if got := median(c.values); got != c.want {
			t.Errorf("median(%v) = %v, want %v", c.values, got, c.want)
		}
	}
}

func TestMedians_OfEachField(t *testing.T) {
	got := medians([]stats{{1, 30, 100, 7, 2, 13, 40, 0.5, 5}, {2, 10, 300, 9, 3, 12, 60, 0, 4}, {3, 20, 200, 8, 1, 11, 50, 0.25, 6}})
	if want := (stats{2, 20, 200, 8, 2, 12, 50, 0.25, 5}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestNoise_DropsNoisyRoundsUnlessAllAre(t *testing.T) {
	quiet, noisy := stats{Throughput: 1, OtherCPU: 0.01}, stats{Throughput: 2, OtherCPU: 0.3}
	if got := withoutNoise([]stats{noisy, quiet, noisy}); len(got) != 1 || got[0] != quiet {
		t.Errorf("kept %v", got)
	}
	if got := withoutNoise([]stats{noisy, noisy}); len(got) != 2 {
		t.Errorf("kept %v, want both noisy rounds", got)
	}
}

func TestStats_OfMeasurement(t *testing.T) {
	m := measurement{usage{2 * time.Second, 8 * time.Millisecond, 0.5, memory{5, 6, 7}, 12 * time.Millisecond}, []time.Duration{3e6, 1e6, 2e6, 4e6}, 0}
	if got, want := m.stats(), (stats{2, 2, 4, 2000, 5, 7, 6, 0.5, 3000}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := (measurement{elapsed: time.Second, cpu: time.Millisecond}).stats(); got.Throughput != 0 || got.CPU != 1000 {
		t.Errorf("without operations: %+v", got)
	}
}

func TestNoise_RepeatsNoisyMeasurements(t *testing.T) {
	noisy, noisier, quiet := stats{OtherCPU: 0.2}, stats{OtherCPU: 0.3}, stats{OtherCPU: 0.01}
	for _, c := range []struct {
		name   string
		quick  bool
		rounds []stats
		want   stats
		runs   int
	}{
		{"a quiet one is not repeated", false, []stats{quiet, noisy}, quiet, 1},
		{"a noisy one is repeated", false, []stats{noisy, quiet}, quiet, 2},
		{"the less noisy of two is kept", false, []stats{noisy, noisier}, noisy, 2},
		{"-quick repeats none", true, []stats{noisy, quiet}, noisy, 1},
	} {
		runs := 0
		got, err := retryNoisy(c.quick, func() (stats, error) { runs++; return c.rounds[runs-1], nil })
		if err != nil || got != c.want || runs != c.runs {
			t.Errorf("%s: got %+v after %d runs, %v", c.name, got, runs, err)
		}
	}
}
