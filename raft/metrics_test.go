// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func countOf(t *testing.T, c prometheus.Counter) float64 {
	t.Helper()
	var m dto.Metric
	if err := c.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetCounter().GetValue()
}

func TestMetrics_AreRegisteredUntilShutdown(t *testing.T) {
	dir := t.TempDir()
	registry := prometheus.NewRegistry()
	m := open(t, dir, func(c *Config) { c.Registerer = registry })
	m.write(t, "x")
	m.snapshots.takeSnapshot()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]float64{}
	for _, f := range families {
		v := f.GetMetric()[0]
		got[f.GetName()] = v.GetGauge().GetValue() + v.GetCounter().GetValue() + float64(v.GetHistogram().GetSampleCount())
	}
	s := m.Status()
	for name, want := range map[string]float64{
		"cleat_raft_snapshots_total":            1,
		"etcd_server_has_leader":                1,
		"etcd_server_is_leader":                 1,
		"etcd_server_leader_changes_seen_total": 1,
		"etcd_server_proposals_committed_total": float64(s.Commit),
		"etcd_server_proposals_applied_total":   float64(s.Applied),
		"etcd_server_proposals_pending":         0,
		"etcd_server_proposals_failed_total":    0,
		"etcd_disk_wal_fsync_duration_seconds":  4, // configuration, hraft's first entry, ours, and x
	} {
		if value, ok := got[name]; !ok || value != want {
			t.Errorf("%s is %v (there: %t), want %v", name, value, ok, want)
		}
	}
	if got["etcd_disk_wal_write_bytes_total"] == 0 {
		t.Error("no bytes were written")
	}
	m.stop(t)
	open(t, dir, func(c *Config) { c.Registerer = registry }) // the names can be registered again
}
