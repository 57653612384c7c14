// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"
)

// podStats are the costs of Kubernetes' pods in one member.
type podStats struct {
	Contender        string  `json:"contender"`
	Pods             int     `json:"pods"`
	CreateCPU        float64 `json:"server_cpu_us_per_create"`
	UpdateCPU        float64 `json:"server_cpu_us_per_update"`
	ListCPU          float64 `json:"server_cpu_us_per_listed_pod"`
	Written          float64 `json:"written_bytes_per_update"`
	Anonymous        float64 `json:"rss_anonymous_peak_bytes"` // during the updates
	WorkingSet       float64 `json:"working_set_peak_bytes"`
	ListedAnonymous  float64 `json:"rss_anonymous_bytes_after_lists"`
	ListedWorkingSet float64 `json:"working_set_bytes_after_lists"`
	CompactionCPU    float64 `json:"compaction_cpu_s"`
	Snapshot         float64 `json:"snapshot_s"`
	CaughtUp         float64 `json:"caught_up_s"`
	Join             float64 `json:"join_s"`              // to the new member's first linearizable get
	OtherCPU         float64 `json:"cpu_share_of_others"` // the highest of all phases but the join
}

func (p podStats) noise() float64    { return p.OtherCPU }
func (p podStats) contender() string { return p.Contender }

const (
	podsWorkload  = "pods"
	publishedPods = 40_000
	podWriters    = 64
	podUpdates    = 2 // of each pod
	podLists      = 5
	pageSize      = 500
)

// podLifeCycle measures pods from their creation to their copy on a new member.
func (b bench) podLifeCycle(ctx context.Context, report *report) (err error) {
	report.Pods, err = measureRounds(b, podsWorkload, b.rounds, func(c contender) (podStats, error) {
		return b.measurePods(ctx, c)
	})
	return err
}

func (b bench) measurePods(ctx context.Context, c contender) (podStats, error) {
	c.joinable = true
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return podStats{}, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, 1)
	if err != nil {
		return podStats{}, err
	}
	defer s.close()
	second, err := newMember(c, b.root)
	if err != nil {
		return podStats{}, err
	}
	defer second.close()
	return b.measurePodPhases(ctx, s, second)
}

func (b bench) measurePodPhases(ctx context.Context, s *session, second *member) (podStats, error) {
	p := newPodSet(s.clients[0], b.pods)
	var caughtUp time.Duration
	var created, updated, listed, compacted, saved, joined cost
	for _, phase := range []struct {
		name       string
		cost       *cost
		operations int
		do         func(context.Context) error
	}{
		{"create", &created, b.pods, p.write},
		{"update", &updated, podUpdates * b.pods, repeated(podUpdates, p.write)},
		{"list", &listed, podLists * b.pods, repeated(podLists, p.list)},
		{"compact", &compacted, b.pods, s.compact},
		{"defrag", new(cost), b.pods, s.defragment},
		{"snapshot", &saved, b.pods, s.readSnapshot},
		{"join", &joined, b.pods, func(ctx context.Context) (err error) {
			caughtUp, err = s.join(ctx, second)
			return err
		}},
		{"check", new(cost), b.pods, func(ctx context.Context) error { return p.checkCopy(ctx, second) }},
	} {
		fmt.Fprintf(b.log, "pods  %-10s  %-8s  starts, pid %d\n", s.member.name, phase.name, s.member.pid())
		c, err := s.costOf(ctx, phase.do)
		if err != nil {
			return podStats{}, fmt.Errorf("%s: %w", phase.name, err)
		}
		fmt.Fprintf(b.log, "pods  %-10s  %-8s  %.3f s, CPU %.2f s, peak %d MB; per pod %.1f µs, %d bytes written\n", s.member.name, phase.name,
			c.seconds, c.cpu.Seconds(), c.peak.anonymous/1e6, c.microsecondsPer(phase.operations), c.written/int64(phase.operations))
		*phase.cost = c
	}
	return podStats{
		Contender: s.member.name, Pods: b.pods,
		CreateCPU: created.microsecondsPer(b.pods), UpdateCPU: updated.microsecondsPer(podUpdates * b.pods), ListCPU: listed.microsecondsPer(podLists * b.pods),
		Written:   float64(updated.written) / float64(podUpdates*b.pods),
		Anonymous: float64(updated.peak.anonymous), WorkingSet: float64(updated.peak.workingSet),
		ListedAnonymous: float64(listed.last.anonymous), ListedWorkingSet: float64(listed.last.workingSet),
		CompactionCPU: compacted.cpu.Seconds(), Snapshot: saved.seconds, CaughtUp: caughtUp.Seconds(), Join: joined.seconds,
		OtherCPU: max(created.otherCPU, updated.otherCPU, listed.otherCPU, compacted.otherCPU, saved.otherCPU),
	}, nil
}

// defragment removes the free pages from etcd's file, which its snapshots would include.
func (s *session) defragment(ctx context.Context) error {
	_, err := s.clients[0].Defragment(ctx, s.member.address)
	return err
}

// repeated wraps a function so that it runs n times.
func repeated(n int, do func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for range n {
			if err := do(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

func (r *report) podsTable() table {
	if len(r.Pods) == 0 {
		return table{}
	}
	note := fmt.Sprintf("One member has %s pods of %.1f KB, with a gzip compression ratio of about 6:1. %d writers on one connection create them and update each %d times "+
		"with compare-and-swap, while one watch receives all events with prev_kv. Then they are listed %d times. CPU time and written bytes include background work. "+
		"Snapshot and join follow the compaction and a defragmentation, so both stores hold the same data. The new member joins as a learner, beside 20 puts a second. "+
		"cleat's has caught up at its first linearizable get, and etcd's when it has applied the snapshot, because it may then wait for a timeout of 7 s.",
		formatCount(float64(r.Pods[0].Pods)), podBytes/1e3, podWriters, podUpdates, podLists)
	return sideBySide("Pods", note, r.Pods, []row[podStats]{
		{"server CPU per create", " µs", 0, func(p podStats) float64 { return p.CreateCPU }},
		{"server CPU per update", " µs", 0, func(p podStats) float64 { return p.UpdateCPU }},
		{fmt.Sprint("server CPU per pod of a list in pages of ", pageSize), " µs", 1, func(p podStats) float64 { return p.ListCPU }},
		{"written to disk per update", " KB", 1, func(p podStats) float64 { return p.Written / 1e3 }},
		{"peak anonymous memory during updates", " MB", 0, func(p podStats) float64 { return p.Anonymous / 1e6 }},
		{"peak working set during updates", " MB", 0, func(p podStats) float64 { return p.WorkingSet / 1e6 }},
		{"anonymous memory right after the updates and lists", " MB", 0, func(p podStats) float64 { return p.ListedAnonymous / 1e6 }},
		{"working set right after the updates and lists", " MB", 0, func(p podStats) float64 { return p.ListedWorkingSet / 1e6 }},
		{"CPU of a history compaction", " s", 2, func(p podStats) float64 { return p.CompactionCPU }},
		{"snapshot of the idle member", " s", 2, func(p podStats) float64 { return p.Snapshot }},
		{"a new member catches up", " s", 2, func(p podStats) float64 { return p.CaughtUp }},
		{"its first linearizable get", " s", 2, func(p podStats) float64 { return p.Join }},
	})
}
