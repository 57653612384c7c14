// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics have etcd's names where they have etcd's meaning.
type metrics struct {
	fsync           prometheus.Histogram
	written         prometheus.Counter
	leaderChanges   prometheus.Counter
	proposalsFailed prometheus.Counter
	readsFailed     prometheus.Counter
	snapshots       prometheus.Counter
	hung            prometheus.Counter
	evacuated       prometheus.Counter
	delivered       prometheus.Counter // checkpoints to other members
	installed       prometheus.Counter // checkpoints from other members
	groups          prometheus.Histogram
	batches         prometheus.Histogram

	all        []prometheus.Collector
	registerer prometheus.Registerer // nil until register succeeded
}

func newMetrics(gauges []prometheus.Collector) *metrics {
	m := &metrics{
		fsync: histogram("etcd_disk_wal_fsync_duration_seconds",
			"Time of a write to the raft log, with its fsync.", 0.0001, 17),
		written:         counter("etcd_disk_wal_write_bytes_total", "Bytes written to the raft log."),
		leaderChanges:   counter("etcd_server_leader_changes_seen_total", "Changes of the leader that this member has seen."),
		proposalsFailed: counter("etcd_server_proposals_failed_total", "Proposals that failed."),
		readsFailed: counter("etcd_server_read_indexes_failed_total",
			"Linearizable reads that found no leader, or none in time."),
		snapshots: counter("cleat_raft_snapshots_total", "Snapshots taken, each of which truncates the raft log."),

		hung: counter("cleat_raft_log_hung_total",
			"Raft log writes that took longer than the election timeout, so that another member could lead."),
		evacuated: counter("cleat_raft_log_slow_total", "Leadership transfers to a member with a much faster disk."),

		delivered: counter("cleat_raft_checkpoints_delivered_total", "Checkpoints sent to other members."),
		installed: counter("cleat_raft_checkpoints_installed_total",
			"Checkpoints received from other members and installed."),

		groups:  histogram("cleat_raft_group_commands", "Commands in one entry of the raft log.", 1, 12),
		batches: histogram("cleat_raft_batch_commands", "Commands in one forwarding call to the leader.", 1, 12),
	}
	m.all = append([]prometheus.Collector{
		m.fsync, m.written, m.leaderChanges, m.proposalsFailed, m.readsFailed, m.snapshots,
		m.delivered, m.installed, m.hung, m.evacuated, m.groups, m.batches,
	}, gauges...)
	return m
}

func (n *Node) gauges() []prometheus.Collector {
	return []prometheus.Collector{
		gauge("etcd_server_has_leader", "1 if a leader is known.", func() float64 { return claim(n.Status().Leader != 0) }),
		gauge("etcd_server_is_leader", "1 if this member leads.", func() float64 {
			l, _ := n.leadership.current()
			return claim(l != nil)
		}),
		gauge("etcd_server_is_learner", "1 if this member has no vote.", func() float64 { return claim(n.Status().Learner) }),
		gauge("etcd_server_proposals_committed_total", "Index of the newest committed entry.",
			func() float64 { return float64(n.commitIndex()) }),
		gauge("etcd_server_proposals_applied_total", "Index of the newest applied entry.",
			func() float64 { return float64(n.progress.applied.Load()) }),
		gauge("etcd_server_proposals_pending", "Proposals in flight.",
			func() float64 { return float64(n.queue.pending()) }),
		gauge("cleat_raft_leader_uncommitted_seconds",
			"Time for which this member has led without committing an entry of its term; 0 otherwise.",
			func() float64 {
				if l, _ := n.leadership.current(); l != nil && !l.isReady() {
					return time.Since(l.began).Seconds()
				}
				return 0
			}),
		gauge("cleat_raft_log_bytes", "Bytes written to the raft log since the last snapshot.",
			func() float64 { return float64(n.store.Log.BytesSinceSnapshot()) }),
		gauge("cleat_raft_log_write_seconds", "Duration so far of the current raft log write; 0 if there is none.",
			func() float64 { return n.store.Log.WriteAge().Seconds() }),
	}
}

func counter(name, help string) prometheus.Counter {
	return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
}

// histogram returns one whose buckets double from the first on.
func histogram(name, help string, first float64, buckets int) prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    name,
		Help:    help,
		Buckets: prometheus.ExponentialBuckets(first, 2, buckets),
	})
}

func gauge(name, help string, value func() float64) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
}

func claim(holds bool) float64 {
	if holds {
		return 1
	}
	return 0
}

func (m *metrics) wrote(took time.Duration, bytes int64) {
	m.fsync.Observe(took.Seconds())
	m.written.Add(float64(bytes))
}

func (m *metrics) register(r prometheus.Registerer) error {
	if r == nil {
		return nil
	}
	var errs []error
	for _, c := range m.all {
		errs = append(errs, r.Register(c))
	}
	m.registerer = r
	if err := errors.Join(errs...); err != nil {
		m.unregister()
		return fmt.Errorf("raft: register metrics: %w", err)
	}
	return nil
}

func (m *metrics) unregister() {
	if m.registerer == nil {
		return
	}
	for _, c := range m.all {
		m.registerer.Unregister(c)
	}
}
