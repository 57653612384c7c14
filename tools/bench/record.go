// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/v3/kubernetes"
	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/internal/filesystem"
)

// recordStats describe one member at the size that hosted Kubernetes services publish.
type recordStats struct {
	Objects int           `json:"objects"`
	Leases  int           `json:"leases"`
	Phases  []recordPhase `json:"phases"`
}

// A recordPhase has the stats of the lease updates beside a task, or those of the load.
// Its figures of memory are peaks.
type recordPhase struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	Disk    float64 `json:"disk_peak_bytes"`
	stats
}

const (
	recordObjects     = 10_000_000
	recordMemory      = 4 << 30
	recordWriters     = 1_000
	recordCompactions = 3
	recordPatience    = 2 * time.Hour // for the join
	objectsPerLease   = 100

	// Fewer writers saturate two cores too. Go gives bulk work the share of one of them, so
	// beside all it would take hours.
	writersBesideBulk = 128

	// The member takes two thirds of an object's size, and so does its backup or the second member.
	diskPerObject = objectBytes * 3 / 2
	diskReserve   = 2 << 30
)

// A recordRun is the member of -record with its clients.
type recordRun struct {
	*session
	leases []int64 // revisions; an element belongs to one writer
}

// hostedRecord loads one member of cleat, and updates leases as fast as it can through
// compactions, a backup and a join.
func (b bench) hostedRecord(ctx context.Context, report *report) error {
	i := slices.IndexFunc(b.contenders, func(c contender) bool { return c.name == cleatTLS })
	if i < 0 {
		return fmt.Errorf("-record measures only %s, which -contender excludes", cleatTLS)
	}
	if err := checkFree(b.root, float64(b.objects)*diskPerObject+diskReserve); err != nil {
		return err
	}
	c := b.contenders[i]
	c.joinable, c.patience = true, recordPatience
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, apiservers)
	if err != nil {
		return err
	}
	defer s.close()
	second, err := newMember(c, b.root)
	if err != nil {
		return err
	}
	defer second.close()
	r := recordRun{s, make([]int64, max(b.objects/objectsPerLease, recordWriters))}
	report.Rounds, report.Record = 1, recordStats{Objects: b.objects, Leases: len(r.leases)}
	for _, task := range r.tasks(second) {
		fmt.Fprintf(b.log, "record  %s starts, pid %d\n", task.name, s.member.pid())
		phase, err := r.measure(ctx, task)
		if err != nil {
			return fmt.Errorf("%s: %w", task.name, err)
		}
		fmt.Fprintf(b.log, "record  %+v\n", phase)
		report.Record.Phases = append(report.Record.Phases, phase)
	}
	return nil
}

type recordTask struct {
	name string
	run  func(context.Context) (measurement, error)
}

// tasks returns the load, and the phases that -run selects.
func (r recordRun) tasks(second *member) []recordTask {
	beside := func(name string, writers int, do func(context.Context) error) recordTask {
		return recordTask{name, func(ctx context.Context) (measurement, error) { return r.renewWhile(ctx, writers, do) }}
	}
	wait := func(ctx context.Context) error { return waitUntil(ctx, time.Now().Add(r.window)) }
	join := func(ctx context.Context) error {
		_, err := r.join(ctx, second)
		return err
	}
	var all []recordTask
	for i := range recordCompactions {
		all = append(all, beside(fmt.Sprint("updates ", i+1), recordWriters, wait), beside(fmt.Sprint("compaction ", i+1), recordWriters, r.compact))
	}
	all = append(all, beside("backup", writersBesideBulk, r.readSnapshot), beside("join", writersBesideBulk, join))
	all = slices.DeleteFunc(all, func(t recordTask) bool { return !r.workloadFilter.MatchString(t.name) })
	return slices.Insert(all, 0, recordTask{"load", r.load})
}

// measure stops a task before it fills the disk.
func (r recordRun) measure(ctx context.Context, task recordTask) (recordPhase, error) {
	var peakMemory memory
	var peakDisk int64
	sample := func() error {
		now, err := residentMemory(r.member.pid())
		if err != nil {
			return err
		}
		disk, err := diskUsage(r.member.dataDir())
		if err != nil {
			return err
		}
		peakMemory, peakDisk = peakMemory.max(now), max(peakDisk, disk)
		return checkFree(r.member.dir, diskReserve)
	}
	var m measurement
	used, err := r.meterWhile(func() error {
		return pollWhile(ctx, time.Second, sample, func(ctx context.Context) (err error) {
			m, err = task.run(ctx)
			return err
		})
	})
	m.usage = used
	m.memory = m.memory.max(peakMemory)
	return recordPhase{task.name, used.elapsed.Seconds(), float64(peakDisk), m.stats()}, err
}

func (r recordRun) load(ctx context.Context) (measurement, error) {
	if err := r.putObjects(ctx, loadClients, r.objects, putsPerTxn, objectKey, func(i int) string { return string(smallObject(i)) }); err != nil {
		return measurement{}, err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(recordWriters)
	for i := range r.leases {
		group.Go(func() error { return r.renew(ctx, i) })
	}
	return measurement{untimed: r.objects + len(r.leases)}, group.Wait()
}

// objectKey scatters the owners over the namespaces, so that the load is not sorted.
func objectKey(i int) string {
	owner := mix(uint64(i / replicas))
	return fmt.Sprintf("%snamespace-%04d/job-%016x-%02d", prefixOf("jobs"), owner%10_000, owner, i%replicas)
}

// renewWhile updates leases in a closed loop while do runs. It lets updates in flight
// finish, so that all revisions stay known.
func (r recordRun) renewWhile(ctx context.Context, writers int, do func(context.Context) error) (measurement, error) {
	var done atomic.Bool
	var all latencies
	group, ctx := errgroup.WithContext(ctx)
	for writer := range writers {
		group.Go(func() error {
			for i := writer; !done.Load(); i += writers {
				if i >= len(r.leases) {
					i = writer
				}
				start := time.Now()
				if err := r.renew(ctx, i); err != nil {
					return err
				}
				all.add(time.Since(start))
			}
			return nil
		})
	}
	group.Go(func() error {
		defer done.Store(true)
		return do(ctx)
	})
	err := group.Wait()
	return measurement{latencies: all.take()}, err
}

func (r recordRun) renew(ctx context.Context, i int) error {
	return swapWithRetry(ctx, r.clientOf(i), leaseKey(i), leaseObject(i, int(r.leases[i])), &r.leases[i], kubernetes.PutOptions{GetOnFailure: true})
}

// checkFree returns an error unless the disk of dir has that many free bytes.
func checkFree(dir string, need float64) error {
	free, _, err := filesystem.Space(dir)
	if err != nil {
		return err
	}
	if float64(free) < need {
		return fmt.Errorf("the disk of %s has %.1f GB free, but %.1f GB are needed; free some or use fewer -objects", dir, float64(free)/1e9, need/1e9)
	}
	return nil
}

func (r *report) recordTable() table {
	t := table{title: "Hosted record",
		note: fmt.Sprintf("One member of cleat with memory-bytes at %d GiB is loaded with %s objects, %.1f GB before compression. "+
			"In all later phases, %s writers (%d beside backup and join) update %s leases of %d bytes with compare-and-swap, in a closed loop and without a watch. "+
			"CPU time includes the phase's task. Memory and disk are sampled every second; disk excludes the backup's temporary files. The member that joins shares the machine, and counts as other CPU.",
			recordMemory>>30, formatCount(float64(r.Record.Objects)), float64(r.Record.Objects)*objectBytes/1e9,
			formatCount(recordWriters), writersBesideBulk, formatCount(float64(r.Record.Leases)), leaseBytes),
		head: []string{"phase", "seconds", "writes/s", "CPU µs/op", "p99 ms", "peak anonymous MB", "peak working set MB", "peak disk GB", "other CPU", "clients' CPU µs/op"}}
	for _, p := range r.Record.Phases {
		t.rows = append(t.rows, []string{p.Name, formatFloat(p.Seconds, 1), formatCount(p.Throughput), formatFloat(p.CPU, 1), latencyCell(p.P99),
			formatFloat(p.Anonymous/1e6, 0), workingSetCell(p.WorkingSet), formatFloat(p.Disk/1e9, 2), formatPercent(p.OtherCPU), formatFloat(p.ClientCPU, 1)})
	}
	return t
}
