// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/kv/internal/cache"
)

// metrics use etcd's names where the meaning is the same.
type metrics struct {
	puts, deletes, ranges, txns prometheus.Counter
	removed, throttled          prometheus.Counter
	putBytes, compacted         prometheus.Gauge

	read, readFailed   prometheus.Observer
	commit, compaction prometheus.Histogram
	hash, restored     prometheus.Histogram
	slowCommits        prometheus.Counter
	installing         prometheus.Gauge
}

// slowCommit is the time after which etcd calls the application of a request
// slow.
const slowCommit = 100 * time.Millisecond

func newMetrics(r prometheus.Registerer, s *Store) *metrics {
	f := promauto.With(r)
	m := &metrics{
		puts:    f.NewCounter(prometheus.CounterOpts{Name: "etcd_mvcc_put_total", Help: "Keys put."}),
		deletes: f.NewCounter(prometheus.CounterOpts{Name: "etcd_mvcc_delete_total", Help: "Keys deleted."}),
		ranges:  f.NewCounter(prometheus.CounterOpts{Name: "etcd_mvcc_range_total", Help: "Ranges read."}),
		txns: f.NewCounter(prometheus.CounterOpts{
			Name: "etcd_mvcc_txn_total",
			Help: "Writing transactions of more than one change or range.",
		}),
		removed: f.NewCounter(prometheus.CounterOpts{
			Name: "etcd_debugging_mvcc_db_compaction_keys_total",
			Help: "Key versions deleted by compactions.",
		}),
		throttled: f.NewCounter(prometheus.CounterOpts{
			Name: "cleat_kv_throttled_seconds_total",
			Help: "Seconds for which writes were throttled to the rate of Pebble's compactions.",
		}),

		putBytes: f.NewGauge(prometheus.GaugeOpts{
			Name: "etcd_debugging_mvcc_total_put_size_in_bytes",
			Help: "Bytes of keys and values put.",
		}),
		compacted: f.NewGauge(prometheus.GaugeOpts{
			Name: "etcd_debugging_mvcc_db_compaction_last",
			Help: "Unix time at which the last compaction finished.",
		}),
	}
	// The buckets are etcd's.
	histogram := func(name, help string, first float64, buckets int) prometheus.Histogram {
		return f.NewHistogram(prometheus.HistogramOpts{
			Name:    name,
			Help:    help,
			Buckets: prometheus.ExponentialBuckets(first, 2, buckets),
		})
	}
	m.commit = histogram("etcd_disk_backend_commit_duration_seconds",
		"Time of a commit to the store, with the wait for a slow disk.", 0.001, 14)
	m.compaction = histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
		"Time in which a compaction deletes old versions.", 100, 14)
	m.hash = histogram("etcd_mvcc_hash_rev_duration_seconds", "Time of HashKV.", 0.01, 15)
	m.restored = histogram("etcd_snap_db_save_total_duration_seconds",
		"Time of receiving a checkpoint of another member.", 0.1, 10)
	m.slowCommits = f.NewCounter(prometheus.CounterOpts{
		Name: "etcd_server_slow_apply_total",
		Help: "Commits to the store that took more than 100 ms.",
	})
	m.installing = f.NewGauge(prometheus.GaugeOpts{
		Name: "etcd_server_snapshot_apply_in_progress_total",
		Help: "1 while the store is replaced by a checkpoint of another member.",
	})
	reads := f.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "etcd_server_range_duration_seconds",
		Help:    "Time of reading a range from the store.",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2, 20),
	}, []string{"success"})
	m.read, m.readFailed = reads.WithLabelValues("true"), reads.WithLabelValues("false")
	registerStoreGauges(f, s)
	return m
}

// registerStoreGauges registers the gauges that read their value from the store at each scrape.
func registerStoreGauges(f promauto.Factory, s *Store) {
	gauge := func(name, help string, value func() float64) {
		f.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes on disk.", func() float64 {
		total, _ := s.Size()
		return float64(total)
	})
	gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes on disk that hold data.", func() float64 {
		_, used := s.Size()
		return float64(used)
	})
	gauge("etcd_debugging_mvcc_current_revision", "The store's revision.", func() float64 { return float64(s.Revision()) })
	gauge("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction.", func() float64 {
		return float64(s.Compacted())
	})
	gauge("cleat_kv_applied_index", "The log index of the newest commit.", func() float64 {
		return float64(s.AppliedIndex())
	})
	gauge("cleat_kv_durable_index", "The newest log index that a flush covers.", func() float64 {
		return float64(s.DurableIndex())
	})
}

func (m *metrics) observeRead(start time.Time, err error) {
	if err != nil {
		m.readFailed.Observe(time.Since(start).Seconds())
		return
	}
	m.read.Observe(time.Since(start).Seconds())
}

func (m *metrics) observeCommit(start time.Time) {
	took := time.Since(start)
	m.commit.Observe(took.Seconds())
	if took > slowCommit {
		m.slowCommits.Inc()
	}
}

func (m *metrics) countEvents(events []cache.Event) {
	puts, deleted, bytes := 0, 0, 0
	for _, e := range events {
		switch {
		case e.Large != nil:
			deleted += e.Large.Len()
		case e.Deleted:
			deleted++
		default:
			puts++
			bytes += len(e.Record.Head().Key()) + e.Record.ValueLen()
		}
	}
	m.putBytes.Add(float64(bytes))
	m.deletes.Add(float64(deleted))
	m.puts.Add(float64(puts))
}
