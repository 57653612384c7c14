// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleWatchdog     = "the watchdog ends a member that applies nothing"
	ruleStatusAtOnce = "the status does not wait for the disk"
)

// writer makes the writes that a fault of the storage needs, at the moment when it needs
// them. It uses the socket of one process.
type writer struct {
	*grpc.ClientConn
	dice
	timeout time.Duration
}

func (m *machine) newWriter(d dice) writer {
	return writer{m.newClient(insecure.NewCredentials(), m.dialSocket), d, 3 * m.cluster.plan.timeout}
}

func (w writer) close() { _ = w.Close() } // it fails only if it is closed

// put writes a value. Without one it makes an entry that has no revision.
func (w writer) put(value []byte) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), w.timeout)
	defer cancel()
	if value == nil {
		_, err = pb.NewKVClient(w).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("simulator/nothing")})
	} else {
		_, err = pb.NewKVClient(w).Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "simulator/data/", w.IntN(4)), Value: value})
	}
	return err
}

// putAll begins a put of each value, with a pause after each, and waits for the responses.
func (w writer) putAll(count int, pause time.Duration, value func() []byte) error {
	var puts sync.WaitGroup
	errs := make([]error, count)
	for n := range count {
		puts.Go(func() { errs[n] = w.put(value()) })
		time.Sleep(w.duration(pause/4, 2*pause))
	}
	puts.Wait()
	return errors.Join(errs...)
}

// noise returns a value that cannot be compressed.
func (d dice) noise(size int) []byte {
	b := make([]byte, 0, size+8)
	for len(b) < size {
		b = binary.LittleEndian.AppendUint64(b, d.Uint64())
	}
	return b[:size]
}

// anyValue returns nil, or a value of up to a dozen sectors.
func (d dice) anyValue() []byte {
	switch size := d.bytes(200, 6000); d.IntN(6) {
	case 0:
		return nil
	case 1:
		return d.noise(8)
	case 2: // zeros look like sectors that were never written
		return append(make([]byte, size), 1)
	default:
		return d.noise(size)
	}
}

// logFrames returns a value that looks like a log with an entry of that index, as a stored
// copy of a segment does. It repeats the batch at each alignment.
func logFrames(index uint64, size int) []byte {
	entry := make([]byte, 16)
	entry[0], entry[4] = 1, 8
	binary.PutUvarint(entry[8:], index)
	batch := binary.LittleEndian.AppendUint32(append(entry, 3, 0, 0, 0), crc32.Checksum(entry, crc32.MakeTable(crc32.Castagnoli)))
	return bytes.Repeat(append(batch, 0xff), size/len(batch))
}

// failOverToSlowDisks has members with a slow log take over from an isolated leader. A leader
// sends entries before it has synced them, and only a new one has several in flight.
func failOverToSlowDisks(i *injection) func() {
	c := i.cluster
	isolate := func(m *machine) func() {
		return cut((&injection{cluster: c, dice: i.dice, machine: m}).across(0, true))
	}
	write := func(m *machine, count int, pause time.Duration) {
		w := m.newWriter(i.dice)
		defer w.close()
		w.timeout = c.plan.timeout
		_ = w.putAll(count, pause, func() []byte { return i.noise(8) }) // the checkers see the entries
	}
	for range 3 {
		old, next := c.resolve(leader, i.dice), c.resolve(follower, i.dice)
		lag := each(slices.DeleteFunc(c.members(), func(m *machine) bool { return m == old || m == next || i.oneIn(4) }), isolate)
		go write(old, 6, time.Millisecond)
		time.Sleep(i.duration(2*time.Millisecond, 6*time.Millisecond))
		heal := together(isolate(old), next.Disk.Inject(host.DiskFault{Path: c.plan.logPath(), Slow: i.duration(5*time.Millisecond, c.plan.timeout/4)}))
		lag()
		if r := next.running(); r != nil {
			r.observer.Campaign()
		}
		write(next, 8, c.plan.timeout/40)
		heal()
		c.checkRecovery()
	}
	return nothing
}

// logPath is a part of the paths of the log's entries.
func (p *plan) logPath() string {
	return map[string]string{"wal": ".wal", "boltdb": "log.db"}[p.logStore]
}

// slowFlushes fills a member's memtables while each sync of its state takes seconds, or
// never returns. The watchdog must tell the two apart.
func slowFlushes(i *injection) func() {
	m, hangs := i.machine, i.oneIn(5)
	r := m.running()
	if r == nil {
		return nothing
	}
	if hangs {
		defer m.excuse(isLate)()
	}
	defer m.Disk.Inject(host.DiskFault{Path: "data/state", Slow: watchdogTimeout / 6, Hangs: hangs})()
	w := i.cluster.resolve(leader, i.dice).newWriter(i.dice)
	defer w.close()
	w.timeout = 20 * time.Millisecond
	for range 30 {
		_ = w.put(i.noise(i.cluster.plan.sizes.memtable / 3)) // it is logged, but may not be applied
	}
	before := r.node.Status()
	sleep(3*watchdogTimeout, r.process.Done())
	if hangs && m.running() == r && before.Applied < before.Commit && r.node.Status().Applied == before.Applied {
		i.cluster.failf(ruleWatchdog, "%s stays at entry %d of %d", m, before.Applied, before.Commit)
	}
	return nothing
}

// watchStatus asks for raft's status during the next writes and syncs of the log.
func (m *machine) watchStatus(node *raft.Node) (disarm func()) {
	if m.cluster.plan.focus.name != "storage" { // elsewhere a delayed goroutine may hold any lock
		return nothing
	}
	check := func() {
		begun := host.Now()
		node.Status()
		node.Members()
		if took := host.Now() - begun; took > time.Microsecond {
			m.cluster.failf(ruleStatusAtOnce, "%s needs %s", m, took)
		}
	}
	isLog := func(path string) bool { return isSegment(path) || strings.Contains(path, "log.db") }
	var disarms []func()
	for n := range 10 {
		disarms = append(disarms, m.Disk.BeforeChange(1+n, isLog, func() {
			go check()
			time.Sleep(2 * time.Microsecond) // otherwise a write takes no time
		}))
	}
	return together(disarms...)
}
