// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"reflect"
	"slices"
	"time"
)

// A measurement is what one workload did in its time window.
type measurement struct {
	usage
	latencies []time.Duration // of the operations that ended in the window
	untimed   int             // operations without a latency
}

// stats summarize a measurement.
type stats struct {
	Throughput float64 `json:"throughput_per_s"`
	P50        float64 `json:"p50_ms"`
	P99        float64 `json:"p99_ms"`
	CPU        float64 `json:"server_cpu_us_per_op"`
	Anonymous  float64 `json:"rss_anonymous_bytes"`
	WorkingSet float64 `json:"working_set_bytes"`
	FileBacked float64 `json:"rss_file_backed_bytes"`
	OtherCPU   float64 `json:"cpu_share_of_others"` // see usage
	ClientCPU  float64 `json:"client_cpu_us_per_op"`
}

func (p measurement) stats() stats {
	slices.Sort(p.latencies)
	n := float64(len(p.latencies) + p.untimed)
	return stats{
		Throughput: n / p.elapsed.Seconds(),
		P50:        milliseconds(percentile(p.latencies, 50)),
		P99:        milliseconds(percentile(p.latencies, 99)),
		CPU:        float64(p.cpu.Microseconds()) / max(n, 1),
		Anonymous:  float64(p.memory.anonymous),
		WorkingSet: float64(p.memory.workingSet),
		FileBacked: float64(p.memory.fileBacked),
		OtherCPU:   p.otherCPU,
		ClientCPU:  float64(p.clientCPU.Microseconds()) / max(n, 1),
	}
}

// percentile returns the smallest value that at least p percent of the values do
// not exceed, or 0 if there are none.
func percentile(sorted []time.Duration, p int) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	rank := (len(sorted)*p + 99) / 100
	return sorted[max(rank, 1)-1]
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// median returns 0 if there are no values.
func median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.SortedFunc(slices.Values(values), cmp.Compare[float64])
	half := len(sorted) / 2
	if len(sorted)%2 == 1 {
		return sorted[half]
	}
	return (sorted[half-1] + sorted[half]) / 2
}

// noiseLimit is the share of the machine's CPU time that other processes may use
// before a measurement counts as noisy.
const noiseLimit = 0.08

// noisy is any result that tells this share.
type noisy interface{ noise() float64 }

func (f stats) noise() float64 { return f.OtherCPU }

// withoutNoise drops noisy rounds, unless all are noisy.
func withoutNoise[T noisy](rounds []T) []T {
	kept := slices.DeleteFunc(slices.Clone(rounds), func(r T) bool { return r.noise() >= noiseLimit })
	if len(kept) == 0 {
		return rounds
	}
	return kept
}

// maxAttempts is low because what keeps a machine busy rarely ends within seconds.
const maxAttempts = 2

// retryNoisy repeats a noisy measurement and returns the one with less noise.
func retryNoisy[T noisy](quick bool, measure func() (T, error)) (best T, err error) {
	for attempt := range maxAttempts {
		got, err := measure()
		if err != nil {
			return best, err
		}
		if attempt == 0 || got.noise() < best.noise() {
			best = got
		}
		if quick || best.noise() < noiseLimit {
			break
		}
	}
	return best, nil
}

// medians returns the median of each numeric field by itself. Other fields are equal
// in all rounds.
func medians[T any](rounds []T) T {
	out := rounds[0]
	fields := reflect.ValueOf(&out).Elem()
	for i := range fields.NumField() {
		var values []float64
		for _, r := range rounds {
			switch field := reflect.ValueOf(r).Field(i); field.Kind() {
			case reflect.Float64:
				values = append(values, field.Float())
			case reflect.Int, reflect.Int64:
				values = append(values, float64(field.Int()))
			}
		}
		switch field := fields.Field(i); field.Kind() {
		case reflect.Float64:
			field.SetFloat(median(values))
		case reflect.Int, reflect.Int64:
			field.SetInt(int64(median(values)))
		}
	}
	return out
}

// ratio returns 0 if b is 0; tables show that as a dash.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}
