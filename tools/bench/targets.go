// SPDX-License-Identifier: Apache-2.0

package main

import "slices"

// A target is the ratio that cleat over mutual TLS should reach, to etcd over mutual
// TLS and to etcd in plaintext, on two cores.
type target struct {
	name       string
	upperLimit bool                                      // otherwise a lower limit
	tls, plain float64                                   // zero: none
	value      func(r *report, contender string) float64 // 0 if not measured
}

// targets returns those for the kind of run.
func (r *report) targets() []target {
	if r.Axes != nil {
		return nil
	}
	if r.Aims {
		return aims()
	}
	if r.Members > 1 {
		return []target{
			atLeast("put, 1,000 clients", 2.8, 1.2),
			atLeast("get linearizable, 1,000 clients", 3, 1.3),
			{"longest put while a member catches up", true, 0.2, 0.2, ofCatchUps},
		}
	}
	return []target{
		atLeast("put, 1,000 clients", 3.5, 1.3),
		{"put, 1,000 clients: CPU", true, 0.3, 0.75, ofWorkload("put, 1,000 clients", func(f stats) float64 { return f.CPU })},
		atMost("put, 1 client", p50, 0.6, 0.9),
		atLeast("get linearizable, 1,000 clients", 3.5, 1.5),
		atLeast("get serializable, 1,000 clients", 3, 1.2),
		atLeast("range 10,000 keys, undecoded", 4.5, 4),
		atLeast("range 10,000 keys by 500, undecoded", 5, 4),
		atLeast("txn compare + put, 1,000 clients", 3, 1.3),
		atLeast("delete, 1,000 clients", 3, 1.3),
		atLeast("mixed, 80 % gets, 20 % puts, 1,000 clients", 3, 1.3),
		atLeast("watch 1 prefix, 1,000 watchers", 3, 1.5),
		atMost("watch 10 keys, 100 watchers, 5,000 events/s", p99, 0.6, 0.8),
		atLeast("lease grant, 1,000 clients", 3, 1.2),
		atLeast("lease keep-alive, 100,000 leases", 3, 1.2),
		{"resident memory after load", true, 0.4, 0.4, ofStorage(func(h storageStats) float64 { return h.Memory })},
		{"start to first linearizable get", true, 0.1, 0.1, ofStorage(func(h storageStats) float64 { return h.Start })},
		{"write amplification, txns of 100 puts", true, 1, 1, ofStorage(func(h storageStats) float64 { return h.TxnAmplification })},
		{"write amplification, single puts", true, 1, 1, ofStorage(func(h storageStats) float64 { return h.PutAmplification })},
		{"longest put during a compaction", true, 0.2, 0.2, ofPauses(func(p pauseStats) float64 { return p.MaxCompaction })},
		{"longest put during a snapshot", true, 0.2, 0.2, ofPauses(func(p pauseStats) float64 { return p.MaxSave })},
	}
}

// latency is a percentile of the latencies.
type latency struct {
	name string
	of   func(stats) float64
}

var (
	p50 = latency{"p50", func(s stats) float64 { return s.P50 }}
	p99 = latency{"p99", func(s stats) float64 { return s.P99 }}
)

// atLeast is a target for the throughput of a workload.
func atLeast(workload string, tls, plain float64) target {
	return target{workload, false, tls, plain, ofWorkload(workload, func(f stats) float64 { return f.Throughput })}
}

// atMost is a target for a latency of a workload.
func atMost(workload string, l latency, tls, plain float64) target {
	return target{workload + ": " + l.name, true, tls, plain, ofWorkload(workload, l.of)}
}

func ofWorkload(workload string, field func(stats) float64) func(*report, string) float64 {
	return func(r *report, contender string) float64 {
		f, _ := r.stats(workload, contender)
		return field(f)
	}
}

func ofStorage(field func(storageStats) float64) func(*report, string) float64 {
	return func(r *report, contender string) float64 {
		for _, h := range r.Storage {
			if h.Contender == contender {
				return field(h)
			}
		}
		return 0
	}
}

func ofPauses(field func(pauseStats) float64) func(*report, string) float64 {
	return func(r *report, contender string) float64 {
		for _, p := range r.Pauses {
			if p.Contender == contender {
				return field(p)
			}
		}
		return 0
	}
}

func ofCatchUps(r *report, contender string) float64 {
	for _, m := range r.CatchUps {
		if m.Contender == contender {
			return m.MaxCatchUp
		}
	}
	return 0
}

func (r *report) targetTable() table {
	t := table{title: "Targets", note: "Ratios of cleat over mutual TLS to etcd, and their targets.", head: []string{"workload"}}
	against := []string{etcdTLS, etcdPlain}
	if r.Aims {
		against = against[:1]
	}
	for _, etcd := range against {
		t.head = append(t.head, "cleat : "+map[string]string{etcdTLS: "etcd mTLS", etcdPlain: "etcd plain"}[etcd], "target")
	}
	t.head = append(t.head, "reached")
	floor := slices.ContainsFunc(r.targets(), func(a target) bool { return a.value(r, floorTLS) > 0 })
	if floor {
		t.head = append(t.head, "floor : etcd mTLS")
		t.note += " " + floorNote
	}
	for _, each := range r.targets() {
		cells, reached, measured := []string{each.name}, "yes", false
		for i, etcd := range against {
			limit := []float64{each.tls, each.plain}[i]
			got := ratio(each.value(r, cleatTLS), each.value(r, etcd))
			sign, missed := "≥ ", got < limit
			if each.upperLimit {
				sign, missed = "≤ ", got > limit
			}
			cell := ratioCell(got)
			if missed && cell == ratioCell(limit) { // rounding would hide the miss
				cell = formatFloat(got, 3) + " ×"
			}
			cells = append(cells, cell, sign+ratioCell(limit))
			if got == 0 { // not measured
				continue
			}
			measured = true
			if missed {
				reached = "no"
			}
		}
		if !measured {
			continue
		}
		cells = append(cells, reached)
		if floor {
			cells = append(cells, ratioCell(ratio(each.value(r, floorTLS), each.value(r, etcdTLS))))
		}
		t.rows = append(t.rows, cells)
	}
	return t
}
