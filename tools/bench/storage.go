// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// storageStats are the costs of many keys.
type storageStats struct {
	Contender     string  `json:"contender"`
	Keys          int     `json:"keys"`
	Value         int     `json:"value_bytes"`
	LoadPerSecond float64 `json:"load_keys_per_s"`
	CPU           float64 `json:"server_cpu_us_per_key"`
	Memory        float64 `json:"rss_bytes_after_load"`
	Peak          float64 `json:"rss_bytes_at_most"` // until the end of the load
	Disk          float64 `json:"disk_bytes_after_load"`
	OtherCPU      float64 `json:"cpu_share_of_others"` // during the load
	// Write amplification: bytes written to the disk for each byte of keys and
	// values, with all background writes. For transactions of 100 puts, and for
	// single puts.
	TxnAmplification float64 `json:"written_per_byte_loaded"`
	PutAmplification float64 `json:"written_per_byte_put"`
	Stop             float64 `json:"stop_s"`               // SIGTERM to exit
	Start            float64 `json:"reopen_s"`             // start to first linearizable get
	StartKilled      float64 `json:"reopen_after_kill_s"`  // the same after SIGKILL
	StartMemory      float64 `json:"rss_bytes_reopened"`   // right after that get
	DiskDeleted      float64 `json:"disk_bytes_deleted"`   // all keys deleted and compacted, without defragmentation
	SettledAfter     float64 `json:"disk_settled_after_s"` // when disk usage stopped changing
}

func (h storageStats) noise() float64 { return h.OtherCPU }

const (
	storageWorkload = "storage"
	largeLimit      = "1GiB" // GOMEMLIMIT of the member with 20 GB of data
)

// storage measures the costs of many keys: a million, ten million small ones, or
// 20 GB.
func (b bench) storage(ctx context.Context, report *report) error {
	if !b.workloadFilter.MatchString(storageWorkload) {
		return nil
	}
	contenders := b.dataContenders()
	results, err := measureRounds(b, storageWorkload, contenders, func(c contender) (storageStats, error) {
		return b.measureStorage(ctx, c)
	})
	if err != nil {
		return err
	}
	for i, c := range contenders {
		if b.mode == "large" { // another 20 GB would take too long
			break
		}
		if results[i].PutAmplification, err = b.putAmplification(ctx, c); err != nil {
			return fmt.Errorf("%s: write amplification: %w", c.name, err)
		}
	}
	report.Storage = results
	return nil
}

func (b bench) measureStorage(ctx context.Context, c contender) (h storageStats, err error) {
	var m *member // of the last attempt
	defer func() {
		if m != nil {
			m.close()
		}
	}()
	h, err = retryNoisy(b.quick, func() (storageStats, error) {
		if m != nil {
			m.close()
		}
		all, err := startCluster(ctx, c, b.root, 1)
		if err != nil {
			return storageStats{}, err
		}
		m = all[0]
		return b.measureLoad(ctx, m)
	})
	if err != nil {
		return h, fmt.Errorf("load: %w", err)
	}
	if h.TxnAmplification, err = b.writeAmplification(ctx, m, b.keys); err != nil {
		return h, err
	}
	if err := measureRestarts(ctx, m, &h); err != nil {
		return h, fmt.Errorf("restart: %w", err)
	}
	if err := b.deleteAll(ctx, m); err != nil {
		return h, fmt.Errorf("delete: %w", err)
	}
	h.DiskDeleted, h.SettledAfter, err = waitSettled(ctx, b.settleTimeout, func() (int64, error) { return diskUsage(m.dataDir()) })
	return h, err
}

// measureLoad puts all keys in transactions, from 8 clients.
func (b bench) measureLoad(ctx context.Context, m *member) (h storageStats, err error) {
	const writers = 8
	s, err := newSession(ctx, b.settings, cluster{m}, writers)
	if err != nil {
		return h, err
	}
	defer s.close()
	used, err := s.meterWhile(func() error { return s.putKeyRange(ctx, writers, 0, b.keys, b.valueSize, keyAt) })
	if err != nil {
		return h, err
	}
	h.Contender, h.Keys, h.Value = m.name, b.keys, b.valueSize
	h.LoadPerSecond = float64(b.keys) / used.elapsed.Seconds()
	h.CPU = float64(used.cpu.Microseconds()) / float64(b.keys)
	h.Memory, h.OtherCPU = float64(used.memory), used.otherCPU
	peak, err := peakMemory(m.pid())
	if err != nil {
		return h, err
	}
	disk, err := diskUsage(m.dataDir())
	h.Peak, h.Disk = float64(peak), float64(disk)
	return h, err
}

// writeAmplification waits until the process writes no more, and divides what it has
// written by the size of the keys and values.
func (b bench) writeAmplification(ctx context.Context, m *member, keys int) (float64, error) {
	written, _, err := waitSettled(ctx, b.settleTimeout, func() (int64, error) { return bytesWritten(m.pid()) })
	return written / float64(keys*(keyBytes+b.valueSize)), err
}

// putAmplification measures write amplification with a million single puts. One round
// is enough, because noise does not change bytes; but fewer puts would show too
// little: data that is only in the log is written again later.
func (b bench) putAmplification(ctx context.Context, c contender) (float64, error) {
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return 0, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, connections)
	if err != nil {
		return 0, err
	}
	defer s.close()
	n := min(b.keys, 1_000_000)
	if err := s.putIndividually(ctx, 1000, n, b.valueSize, keyAt); err != nil {
		return 0, err
	}
	return b.writeAmplification(ctx, all[0], n)
}

// measureRestarts restarts the process after SIGTERM and after SIGKILL.
func measureRestarts(ctx context.Context, m *member, h *storageStats) error {
	start := time.Now()
	if err := m.stop(syscall.SIGTERM); err != nil {
		return err
	}
	h.Stop = time.Since(start).Seconds()
	var err error
	if h.Start, err = timeStart(ctx, m); err != nil {
		return err
	}
	if err := m.stop(syscall.SIGKILL); err != nil {
		return err
	}
	if h.StartKilled, err = timeStart(ctx, m); err != nil {
		return fmt.Errorf("after SIGKILL: %w", err)
	}
	memory, err := residentMemory(m.pid())
	h.StartMemory = float64(memory)
	return err
}

// timeStart starts the process and returns the seconds to its first linearizable get.
func timeStart(ctx context.Context, m *member) (float64, error) {
	start := time.Now()
	if err := m.start(); err != nil {
		return 0, err
	}
	if err := m.waitReady(ctx); err != nil {
		return 0, err
	}
	return time.Since(start).Seconds(), nil
}

// deleteAll deletes all keys and compacts. It takes 256 requests, because each has a
// time limit.
func (b bench) deleteAll(ctx context.Context, m *member) error {
	s, err := newSession(ctx, b.settings, cluster{m}, 1)
	if err != nil {
		return err
	}
	defer s.close()
	var deleted, newest int64
	for first := range 256 {
		r, err := s.clients[0].Delete(ctx, fmt.Sprintf("%02x", first), clientv3.WithPrefix())
		if err != nil {
			return err
		}
		deleted, newest = deleted+r.Deleted, r.Header.Revision
	}
	if deleted != int64(b.keys) {
		return fmt.Errorf("only %d of %d keys were left after two restarts", deleted, b.keys)
	}
	_, err = s.clients[0].Compact(ctx, newest, clientv3.WithCompactPhysical())
	return err
}

// waitSettled polls a value until it stays the same for a twelfth of the timeout. It
// returns the value and the seconds until its last change.
func waitSettled(ctx context.Context, timeout time.Duration, read func() (int64, error)) (last, after float64, err error) {
	start := time.Now()
	changed := start
	for time.Since(start) < timeout && time.Since(changed) < timeout/12 {
		now, err := read()
		if err != nil {
			return 0, 0, err
		}
		if float64(now) != last {
			last, changed = float64(now), time.Now()
		}
		if err := waitUntil(ctx, time.Now().Add(timeout/240)); err != nil {
			return 0, 0, err
		}
	}
	return last, changed.Sub(start).Seconds(), nil
}
