// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/internal/backup/archive"
)

const (
	ruleRestore = "an unfinished restore does not start"
	ruleChoice  = "a restore takes the highest revision, and does not choose between histories"
)

// restoreBackup loses all members, and restores a snapshot or the best backup of a directory.
func (a *aftermath) restoreBackup() {
	m, fromDir := a.spreadUsers(), a.backups.every > 0 && a.has("a folder", 2, 3)
	var s *snapshot
	a.storm(func() {
		if fromDir {
			a.crowdBackups(m)
		} else {
			s = a.snapshot()
		}
		a.write(3 + a.IntN(5))
	})
	a.awaitAgents()
	a.lost = append(a.lost, each(a.except(m), func(o *machine) func() { return down(o, o.PowerOff) }))
	restart := a.crash(m)
	a.noteOutage()
	if fromDir {
		from, best := a.chooseBackup(m)
		a.restore(m, from, best, restart)
	} else {
		a.restore(m, s.path, s.Revision, restart)
	}
	a.checkCaches()
	if a.has("a return", 1, 4) {
		a.letReturn()
		a.checkReported(m)
	}
	a.regroup(m)
}

// snapshot saves one at any member.
func (a *aftermath) snapshot() (s *snapshot) {
	a.insist(ruleProcedure, "a snapshot", func(ctx context.Context) (err error) {
		s, err = pick(a.dice, a.members()...).saveSnapshot(ctx)
		return err
	})
	return s
}

// crowdBackups lets slow backups of one revision overlap, and then adds manual ones. Clocks
// are wrong, but far enough apart that no two backups in flight get the same name.
func (a *aftermath) crowdBackups(at *machine) {
	members := shuffled(a.dice, a.members())
	for i, m := range members {
		defer changeClock(&injection{fault{size: float64(i) / float64(len(members))}, a.dice, a.cluster, m})()
	}
	if every := a.backups.every; a.backups.shared && len(members) > 1 {
		resume, heal := a.hush(), each(members, func(m *machine) func() { return m.slowSnapshots(a.dice, 2*every) })
		for range 16 {
			a.changeRules()
			time.Sleep(every / 4)
		}
		together(heal, resume)()
	}
	for range 2 {
		a.write(1)
		heal := changeClock(&injection{fault{size: a.Float64()}, a.dice, a.cluster, at})
		for range 1 + a.IntN(2) { // often with the same second and revision
			a.insist(ruleProcedure, "a manual backup", func(ctx context.Context) error {
				_, err := at.cleatctl(ctx, "backup", "now")
				return err
			})
		}
		heal()
	}
}

// chooseBackup returns what to restore of a stopped member's directory, and its revision. A
// directory with several histories is refused, so the operator moves the others away.
func (a *aftermath) chooseBackup(m *machine) (from string, revision int64) {
	from = m.backupDir()
	all := a.listBackups(from)
	own := slices.DeleteFunc(slices.Clone(all), func(b archive.Backup) bool { return b.Cluster != a.current.id || b.Diverged })
	if len(own) < len(all) {
		if _, err := a.spareWith(nil).offline("restore", from); !says(err, "append the name") {
			a.require(ruleChoice, fmt.Errorf("it is not refused: %v", err), "the restore of %s", from)
		}
		a.removeBackups(from, slices.DeleteFunc(all, func(b archive.Backup) bool { return slices.Contains(own, b) }))
	}
	a.agentsFind = false // it may be older than their login
	return from, slices.MaxFunc(own, func(b, o archive.Backup) int { return cmp.Compare(b.Revision, o.Revision) }).Revision
}

// restore replaces the data of a stopped member, and checks the new cluster.
func (a *aftermath) restore(m *machine, from string, promised int64, restart func()) {
	key, keyErr := os.ReadFile(m.path("data/pki/cluster.key"))
	m.empty()
	args := []string{"--json"}
	if a.has("a revision bump", 1, 4) {
		args = append(args, "--bump-revision=1000", "--mark-compacted")
	}
	m.Disk.WriteFile("cluster.key", string(key))
	withKey := []string{"--cluster-key=" + m.path("cluster.key")}
	if keyErr != nil || a.has("a new CA", 1, 6) {
		withKey = nil
	}
	var output string
	var err error
	run := func() { output, err = m.offline("restore", slices.Concat(args, withKey, []string{from})...) }
	writes := m.countWrites(run)
	if withKey != nil && says(err, "--cluster-key") { // the backup is older than the key
		withKey = nil
		writes = m.countWrites(run)
	}
	var result struct{ File string }
	a.require(ruleProcedure, errors.Join(err, json.Unmarshal([]byte(output), &result)), "the restore of %s", from)
	source, kvs := a.readSnapshot(result.File)
	if source.Revision < promised {
		a.require(ruleChoice, fmt.Errorf("it takes %s; want revision %d", result.File, promised), "the restore of %s", from)
	}
	a.agentsFind = a.agentsFind && withKey != nil && m.role == voter
	if a.has("interruptions", 1, 3) {
		m.empty()
		a.interruptRestore(m, writes, func() error { run(); return err })
	}
	a.storm(restart)
	saved := newHistory(0)
	saved.learn(kvs)
	a.require(ruleInherits, saved.findAll(a.found(m, promised).Kvs, "", 0, math.MaxInt64), "the restore of %s", result.File)
	a.checkRules(source.AuthRevision)
}

// interruptRestore repeats a restore until it is complete, and tries to start the member
// after each interruption. One that starts has to pass as restored.
func (a *aftermath) interruptRestore(m *machine, writes int, restore func() error) {
	for range 1 + a.IntN(3) {
		heal := m.interrupt(a.dice, writes)
		err := restore()
		heal()
		if err == nil {
			return
		}
		if _, err := os.Stat(m.path("data/state")); err != nil {
			continue // it would wait, like any new machine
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
