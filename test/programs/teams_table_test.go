// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// recording has the tenants' requests in one phase. Only add and time may be called concurrently.
type recording struct {
	mu        sync.Mutex
	latencies map[[2]string][]time.Duration // by tenant and kind of request, including failed ones
	requests  map[string]tally              // by tenant
}

// time sends a request with a timeout, and reports whether it has succeeded.
func (r *recording) time(ctx context.Context, tenant, kind string, send func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	began := time.Now()
	err := send(ctx)
	r.add(tenant, kind, time.Since(began), err)
	return err == nil
}

func (r *recording) add(tenant, kind string, took time.Duration, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.requests == nil {
		r.latencies, r.requests = map[[2]string][]time.Duration{}, map[string]tally{}
	}
	row, count := [2]string{tenant, kind}, r.requests[tenant]
	r.latencies[row] = append(r.latencies[row], took)
	count.note(err)
	r.requests[tenant] = count
}

// failures returns a line for each error, or nothing.
func (r *recording) failures() string {
	var text strings.Builder
	for _, tenant := range slices.Sorted(maps.Keys(r.requests)) {
		if count := r.requests[tenant]; count.failed() > 0 {
			fmt.Fprintf(&text, "%s: %v%s\n", tenant, count, count.details())
		}
	}
	return text.String()
}

// latencyTable has a column for each recording.
type latencyTable struct {
	titles  []string
	columns []*recording
}

func (t *latencyTable) add(title string, r *recording) {
	t.titles, t.columns = append(t.titles, title), append(t.columns, r)
}

// String returns the table in Markdown.
func (t latencyTable) String() string {
	if len(t.columns) == 0 {
		return ""
	}
	var text strings.Builder
	fmt.Fprintf(&text, "| Client | p50 / p99 / max, ms | %s |\n", strings.Join(t.titles, " | "))
	fmt.Fprintf(&text, "|---|---|%s\n", strings.Repeat("--:|", len(t.titles)))
	row := func(tenant, what string, cell func(*recording) any) {
		fmt.Fprintf(&text, "| %s | %s |", tenant, what)
		for _, r := range t.columns {
			fmt.Fprintf(&text, " %v |", cell(r))
		}
		fmt.Fprintln(&text)
	}
	first := t.columns[0]
	byKind := func(a, b [2]string) int { return strings.Compare(a[1], b[1]) }
	kinds := slices.SortedFunc(maps.Keys(first.latencies), byKind)
	for _, tenant := range slices.Sorted(maps.Keys(first.requests)) {
		row(tenant, "failed requests", func(r *recording) any { return r.requests[tenant] })
		for _, kind := range kinds {
			if kind[0] == tenant {
				row("", kind[1], func(r *recording) any { return percentiles(r.latencies[kind]) })
			}
		}
	}
	return text.String()
}

func percentiles(latencies []time.Duration) string {
	if len(latencies) == 0 {
		return "–"
	}
	slices.Sort(latencies)
	at := func(percent int) float64 { return latencies[(len(latencies)-1)*percent/100].Seconds() * 1000 }
	return fmt.Sprintf("%.1f / %.0f / %.0f", at(50), at(99), at(100))
}
