// SPDX-License-Identifier: Apache-2.0

package main

import (
	"log/slog"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// recoverKept may stop a machine as its new member starts, and interrupt a recovery of the
// data that it keeps. Data whose recovery has begun may be the last copy, and must stay.
func (j *job) recoverKept() (check func()) {
	if j.oneIn(3) || j.cluster.plan.space.tight() || !j.cluster.awaitFrom(starts, after(time.Second), j.machine) {
		return nothing
	}
	defer down(j.machine, j.kill)()
	kept, _ := filepath.Glob(j.path("data/kept/*Z")) // the pattern is valid
	if len(kept) == 0 {
		return nothing
	}
	dir := filepath.Join("data/kept", filepath.Base(kept[len(kept)-1]))
	j.recoverUntil(dir, 30+j.IntN(30))
	j.PowerOff()
	if !raft.IsRecovering(j.path(dir + "/raft")) {
		return nothing
	}
	return func() {
		if !raft.IsRecovering(j.path(dir + "/raft")) {
			j.cluster.failf(ruleKept, "%s has deleted %s, whose recovery is unfinished", j.machine, dir)
		}
	}
}

// recoverUntil recovers a directory of the machine, and is killed at a write.
func (m *machine) recoverUntil(dir string, write int) {
	defer m.Disk.BeforeChange(write, anyPath, m.KillAll)()
	_ = m.runToEnd("the recovery of "+dir, func(p *host.Process) error { // any fault may hit it
		o, err := m.options(p)
		o.Config.DataDir = filepath.Join(p.Dir, dir)
		o.Probe, o.Logger = (&inspector{memtable: 1 << 20}), slog.New(slog.DiscardHandler)
		if err == nil {
			_, err = daemon.Recover(o, restore.RecoverOptions{IgnoreNewerBackup: true})
		}
		return err
	})
}
