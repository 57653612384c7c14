// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleRestore = "an unfinished restore does not start"
	ruleSalvage = "a salvaged member only serves reads and snapshots"
)

// restoreBackup loses all members, and restores a snapshot or the best scheduled backup.
func (a *aftermath) restoreBackup() *machine {
	var s *snapshot
	m := pick(a.dice, a.members()...)
	a.storm(func() {
		s = a.snapshot()
		for range 1 + a.IntN(3) {
			heal := saveBackup(&injection{fault{size: a.Float64()}, a.dice, a.cluster, m})
			time.Sleep(a.duration(100*time.Millisecond, 3*time.Second))
			heal()
		}
	})
	a.lost = append(a.lost, a.crash(a.except(m)...))
	restart := a.crash(m)
	a.noteSilence()
	from, promised := s.path, s.Revision
	all, _ := archive.Folder{Path: m.backupFolder()}.List(context.Background()) // without any, there is the snapshot
	if own := slices.DeleteFunc(slices.Clone(all), func(b archive.Backup) bool { return b.Cluster != a.current.id }); len(own) > 0 {
		best := slices.MaxFunc(own, func(b, o archive.Backup) int { return int(b.Revision - o.Revision) })
		from, promised, a.agentsFind = m.backupFolder(), best.Revision, false // it may be older than their login
		if len(own) < len(all) {
			from = filepath.Join(from, best.Name())
		}
	}
	a.restore(m, from, promised, restart)
	if a.oneIn(2) {
		a.letReturn()
		a.checkReported(m)
	}
	return m
}

// snapshot saves one at any member.
func (a *aftermath) snapshot() (s *snapshot) {
	a.insist(ruleProcedure, "a snapshot", func(ctx context.Context) (err error) {
		s, err = pick(a.dice, a.members()...).saveSnapshot(ctx)
		return err
	})
	return s
}

// restore replaces the data of a stopped member, and checks the new cluster.
func (a *aftermath) restore(m *machine, from string, promised int64, restart func()) {
	key, keyErr := os.ReadFile(m.path("data/pki/cluster.key"))
	m.empty()
	args := []string{"--json"}
	if a.oneIn(3) {
		args = append(args, "--bump-revision=1000", "--mark-compacted")
	}
	m.Disk.WriteFile("cluster.key", string(key))
	withKey := []string{"--cluster-key=" + m.path("cluster.key")}
	if keyErr != nil || a.oneIn(4) {
		withKey = nil
	}
	var output string
	var err error
	run := func() { output, err = m.offline("restore", slices.Concat(args, withKey, []string{from})...) }
	writes := m.countWrites(run)
	if err != nil && withKey != nil && strings.Contains(err.Error(), "--cluster-key") { // the backup is older than the key
		withKey = nil
		writes = m.countWrites(run)
	}
	var result struct{ File string }
	a.require(ruleProcedure, errors.Join(err, json.Unmarshal([]byte(output), &result)), "the restore of %s", from)
	a.agentsFind = a.agentsFind && withKey != nil && m.role == voter
	if !a.oneIn(3) {
		m.empty()
		a.interruptRestore(m, writes, func() error { run(); return err })
	}
	a.storm(restart)
	source := &history{writes: map[string]*mvccpb.KeyValue{}}
	_, kvs := a.readSnapshot(result.File)
	source.learn(&pb.RangeResponse{Kvs: kvs})
	a.require(ruleInherits, source.findAll(a.found(m, promised).Kvs, "", 0, math.MaxInt64), "the restore of %s", result.File)
}

// interruptRestore repeats a restore until it is complete, and tries to start the member
// after each interruption. One that starts has to pass as restored.
func (a *aftermath) interruptRestore(m *machine, writes int, restore func() error) {
	for range 1 + a.IntN(3) {
		heal := m.interrupt(a.dice, writes)
		err := restore()
		if heal(); err == nil {
			return
		}
		if _, err := os.Stat(m.path("data/state")); err != nil {
			continue // it would found an empty cluster, as on any new machine
		}
		if _, err = m.inspect(); err == nil {
			return
		}
		if !errors.Is(err, daemon.ErrConfig) {
			a.require(ruleRestore, err, "%s fails with exit code 1", m)
		}
	}
	a.require(ruleProcedure, restore(), "the repeated restore")
	a.reach(stateRestoreRepeated)
}

// checkReported requires that each old member reports the cluster at a member's address.
func (a *aftermath) checkReported(founder *machine) {
	for _, m := range a.except(founder) {
		a.insist(ruleYields, fmt.Sprint("the old member ", m), func(ctx context.Context) error {
			s, err := a.status(ctx, m)
			if err == nil && len(s.GetOtherClusters()) == 0 {
				err = errors.New("it reports no second cluster")
			}
			return err
		})
	}
}

// salvage corrupts a table of the last copy. If that yields no snapshot, the operator
// restores an older one.
func (a *aftermath) salvage() *machine {
	m, s := pick(a.dice, a.members()...), a.snapshot()
	promised := s.Revision
	m.excuse(func(err error) bool { return errors.Is(err, daemon.ErrConfig) })
	a.storm(nothing)
	restart := a.halt(m)
	path, offset := m.Disk.Rot(func(path string) bool {
		return strings.HasPrefix(path, "data/state/") && (strings.HasSuffix(path, ".sst") || strings.HasSuffix(path, ".blob"))
	})
	m.logf("a bit flips in byte %d of %q", offset, path)
	restart()
	for end := host.Now() + 10*time.Second; !m.ready && m.process.Running() && host.Now() < end; {
		time.Sleep(100 * time.Microsecond)
	}
	starts := m.ready // so the block has no leases, members, permissions or certificates
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second+5*a.plan.timeout)
	defer cancel()
	_ = eventually(ctx, 5*time.Second, func(ctx context.Context) error { // this reads all tables
		if _, err := m.saveSnapshot(ctx); m.refused == nil {
			return err
		}
		return nil
	})
	a.lost = append(a.lost, a.crash(a.except(m)...))
	restart = a.crash(m)
	if os.Rename(m.path("data/state/CORRUPT"), m.path("data/state/SALVAGE")) == nil {
		m.Disk.Sync()
		a.salvaging = true
		restart()
		if saved := a.readSalvaged(m, starts); saved != nil { // only what the member had applied is surely committed
			s, promised = saved, min(saved.Revision, m.served.revision)
		}
		restart = a.crash(m)
	}
	a.noteSilence()
	a.restore(m, s.path, promised, restart)
	a.salvaging = false // the agents may have cached it until now
	return m
}

// readSalvaged returns nil if the member needs the corrupt block for a snapshot.
func (a *aftermath) readSalvaged(m *machine, starts bool) *snapshot {
	since := host.Now()
	a.insist(ruleProcedure, "the start of the salvaged member", func(ctx context.Context) error {
		if _, err := a.status(ctx, m); m.refused == nil {
			return err
		}
		return nil
	})
	if m.refused != nil {
		if starts {
			a.require(ruleSalvage, m.refused, "%s does not start", m)
		}
		return nil
	}
	a.reach(stateSalvaged)
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if _, err := m.cleatctl(ctx, "backup", "now"); err == nil {
		a.require(ruleSalvage, errors.New("it has saved a backup"), "%s", m)
	}
	if _, _ = a.put(m); a.current.lastAck > since {
		a.require(ruleSalvage, errors.New("it has acknowledged a write"), "%s", m)
	}
	had := m.served
	m.served.revision = 0 // it may stop before that
	s, _ := m.saveSnapshot(ctx)
	m.served = had
	return s
}
