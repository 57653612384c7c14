// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// storageStats are the costs of a million keys in one member.
type storageStats struct {
	Contender string  `json:"contender"`
	Keys      int     `json:"keys"`
	OtherCPU  float64 `json:"cpu_share_of_others"` // the highest of load, compaction, snapshot and delete

	LoadPerSecond float64 `json:"load_keys_per_s"`
	CPU           float64 `json:"server_cpu_us_per_key"`
	Anonymous     float64 `json:"rss_anonymous_bytes"` // right after the load, like the next three
	WorkingSet    float64 `json:"working_set_bytes"`
	FileBacked    float64 `json:"rss_file_backed_bytes"`
	Disk          float64 `json:"disk_bytes"`
	Amplification float64 `json:"written_per_byte_loaded"` // with all background writes

	Compaction    float64 `json:"compaction_s"`
	MaxCompaction float64 `json:"put_longest_ms_during_compaction"`
	Snapshot      float64 `json:"snapshot_s"`
	MaxSnapshot   float64 `json:"put_longest_ms_during_snapshot"`

	Start       float64 `json:"start_s"`            // to the first linearizable get
	StartKilled float64 `json:"start_after_kill_s"` // the same after SIGKILL

	Delete           float64 `json:"delete_s"`
	DeleteMemory     float64 `json:"rss_anonymous_growth_bytes_during_delete"`
	DeleteWorkingSet float64 `json:"working_set_growth_bytes_during_delete"`
}

func (h storageStats) noise() float64    { return h.OtherCPU }
func (h storageStats) contender() string { return h.Contender }

const storageWorkload = "storage"

// storage loads a member, compacts its history, saves a snapshot, restarts and empties it.
func (b bench) storage(ctx context.Context, report *report) (err error) {
	report.Storage, err = measureRounds(b, storageWorkload, 1, func(c contender) (storageStats, error) {
		return b.measureStorage(ctx, c)
	})
	return err
}

func (b bench) measureStorage(ctx context.Context, c contender) (storageStats, error) {
	h := storageStats{Contender: c.name, Keys: b.keys}
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return h, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, fixedRateClients)
	if err != nil {
		return h, err
	}
	defer s.close()
	if err := s.measureLoad(ctx, &h); err != nil {
		return h, fmt.Errorf("load: %w", err)
	}
	if err := s.measureMaintenance(ctx, &h); err != nil {
		return h, err
	}
	h.Start, err = timeRestart(ctx, s.member, syscall.SIGTERM)
	if err != nil {
		return h, fmt.Errorf("restart: %w", err)
	}
	h.StartKilled, err = timeRestart(ctx, s.member, syscall.SIGKILL)
	if err != nil {
		return h, fmt.Errorf("restart after SIGKILL: %w", err)
	}
	if err := s.measureDelete(ctx, &h); err != nil {
		return h, fmt.Errorf("delete: %w", err)
	}
	return h, nil
}

// measureDelete deletes all keys with one request, while another key is watched. It follows
// a restart, so that no garbage of other phases hides the memory that it takes.
func (s *session) measureDelete(ctx context.Context, h *storageStats) error {
	client := s.clients[0]
	if r := <-client.Watch(ctx, "other", clientv3.WithCreatedNotify()); !r.Created || r.Err() != nil {
		return errors.Join(errors.New("no watch was created"), r.Err())
	}
	if err := s.waitIdle(ctx); err != nil {
		return err
	}
	before, err := residentMemory(s.member.pid())
	if err != nil {
		return err
	}
	c, err := s.costOf(ctx, func(ctx context.Context) error {
		_, failed := client.Delete(ctx, "", clientv3.WithFromKey()) // if it times out, it is still applied
		return s.member.retry(ctx, func() error {
			got, err := client.Get(ctx, keyAt(0))
			if err == nil && got.Count > 0 {
				return errors.Join(errors.New("a key remains"), failed)
			}
			return err
		})
	})
	h.Delete, h.DeleteMemory = c.seconds, float64(max(c.peak.anonymous-before.anonymous, 0))
	h.DeleteWorkingSet = float64(max(c.peak.workingSet-before.workingSet, 0))
	h.OtherCPU = max(h.OtherCPU, c.otherCPU)
	return err
}

const loadClients = 8

// measureLoad puts all keys in transactions.
func (s *session) measureLoad(ctx context.Context, h *storageStats) error {
	used, err := s.meterWhile(func() error { return s.putKeys(ctx, loadClients, s.keys, keyAt) })
	if err != nil {
		return err
	}
	h.LoadPerSecond = float64(s.keys) / used.elapsed.Seconds()
	h.CPU, h.OtherCPU = float64(used.cpu.Microseconds())/float64(s.keys), used.otherCPU
	h.Anonymous, h.WorkingSet, h.FileBacked = float64(used.memory.anonymous), float64(used.memory.workingSet), float64(used.memory.fileBacked)
	disk, err := diskUsage(s.member.dataDir())
	if err != nil {
		return err
	}
	written, err := s.waitSettled(ctx)
	h.Disk, h.Amplification = float64(disk), float64(written)/float64(s.keys*(keyBytes+valueBytes))
	return err
}

// measureMaintenance updates a tenth of the keys, so that there is history to compact.
// Then it puts at a fixed rate, first during a compaction and then during a snapshot.
func (s *session) measureMaintenance(ctx context.Context, h *storageStats) error {
	if err := s.putKeys(ctx, loadClients, s.keys/10, keyAt); err != nil {
		return err
	}
	if _, err := s.waitSettled(ctx); err != nil {
		return err
	}
	compacted, err := s.putWhile(ctx, timed(&h.Compaction, s.compact))
	if err != nil {
		return fmt.Errorf("compact: %w", err)
	}
	saved, err := s.putWhile(ctx, timed(&h.Snapshot, s.readSnapshot))
	if err != nil {
		return fmt.Errorf("save a snapshot: %w", err)
	}
	h.MaxCompaction, h.MaxSnapshot = compacted.maxLatency(), saved.maxLatency()
	h.OtherCPU = max(h.OtherCPU, compacted.otherCPU, saved.otherCPU)
	return nil
}

// timed wraps a function so that it stores its duration in seconds.
func timed(seconds *float64, do func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		start := time.Now()
		err := do(ctx)
		*seconds = time.Since(start).Seconds()
		return err
	}
}

// compact removes all history. Whether it returns only when the disk is done depends
// on the server.
func (s *session) compact(ctx context.Context) error {
	r, err := s.clients[0].Get(ctx, "ready")
	if err != nil {
		return err
	}
	_, err = s.clients[0].Compact(ctx, r.Header.Revision, clientv3.WithCompactPhysical())
	return err
}

// readSnapshot discards what it reads, so that only the server uses the disk.
func (s *session) readSnapshot(ctx context.Context) error {
	r, err := s.clients[0].Snapshot(ctx)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = io.Copy(io.Discard, r)
	return err
}

// timeRestart stops the process, and returns the seconds from its next start to its
// first linearizable get.
func timeRestart(ctx context.Context, m *member, signal syscall.Signal) (float64, error) {
	if err := m.stop(signal); err != nil {
		return 0, err
	}
	start := time.Now()
	if err := m.start(); err != nil {
		return 0, err
	}
	if err := m.waitReady(ctx); err != nil {
		return 0, err
	}
	return time.Since(start).Seconds(), nil
}

// waitSettled waits until the members have written nothing for a twelfth of
// settleTimeout, or that has passed. It returns the bytes that they have written.
func (s *session) waitSettled(ctx context.Context) (written int64, err error) {
	start := time.Now()
	changed := start
	for time.Since(start) < s.settleTimeout && time.Since(changed) < s.settleTimeout/12 {
		now, err := sum(s.cluster.pids(), bytesWritten)
		if err != nil {
			return 0, err
		}
		if now != written {
			written, changed = now, time.Now()
		}
		if err := waitUntil(ctx, time.Now().Add(s.settleTimeout/240)); err != nil {
			return 0, err
		}
	}
	return written, nil
}

func (r *report) storageTable() table {
	if len(r.Storage) == 0 {
		return table{}
	}
	note := fmt.Sprintf("%s keys of %d bytes with values of %d, loaded by %d clients in transactions of %d puts. "+
		"Write amplification is the bytes written to disk, with all background writes, per byte of keys and values. "+
		"A tenth of the keys have history to compact. During compaction and snapshot, 1,000 puts a second are sent over 10 connections, each when it is due. One round.",
		formatCount(float64(r.Storage[0].Keys)), keyBytes, valueBytes, loadClients, putsPerTxn)
	return sideBySide("Storage", note, r.Storage, []row[storageStats]{
		{"load", " keys/s", 0, func(h storageStats) float64 { return h.LoadPerSecond }},
		{"server CPU per key", " µs", 1, func(h storageStats) float64 { return h.CPU }},
		{"anonymous memory after the load", " MB", 0, func(h storageStats) float64 { return h.Anonymous / 1e6 }},
		{"working set after the load", " MB", 0, func(h storageStats) float64 { return h.WorkingSet / 1e6 }},
		{"file-backed memory after the load", " MB", 0, func(h storageStats) float64 { return h.FileBacked / 1e6 }},
		{"disk after the load", " MB", 0, func(h storageStats) float64 { return h.Disk / 1e6 }},
		{"write amplification", "", 2, func(h storageStats) float64 { return h.Amplification }},
		{"history compaction", " s", 2, func(h storageStats) float64 { return h.Compaction }},
		{"longest put during it", " ms", 0, func(h storageStats) float64 { return h.MaxCompaction }},
		{"snapshot", " s", 2, func(h storageStats) float64 { return h.Snapshot }},
		{"longest put during it", " ms", 0, func(h storageStats) float64 { return h.MaxSnapshot }},
		{"start to first linearizable get", " s", 2, func(h storageStats) float64 { return h.Start }},
		{"the same after SIGKILL", " s", 2, func(h storageStats) float64 { return h.StartKilled }},
		{"delete all keys", " s", 2, func(h storageStats) float64 { return h.Delete }},
		{"growth of anonymous memory during it", " MB", 0, func(h storageStats) float64 { return h.DeleteMemory / 1e6 }},
		{"growth of the working set during it", " MB", 0, func(h storageStats) float64 { return h.DeleteWorkingSet / 1e6 }},
	})
}
