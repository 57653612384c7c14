// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A disk may break at any step of a start, and stay broken until the process has exited.
// That is not corruption, so systemd must get to start the member again.

const ruleFailedStart = "a start on a failing disk succeeds, or exits with code 1"

// failedStartTime covers the timeouts with which a failed start abandons a step, and closes its
// log and its store. A member with a continuous backup allows itself 13 seconds more to stop.
func (p *plan) failedStartTime() time.Duration {
	if p.uses(withChains) {
		return 22 * time.Second
	}
	return 9 * time.Second
}

// lastStart is what the checks know of a machine's last start.
type lastStart struct {
	unsyncedNames func() []string // of those that the previous process has left
	metrics       prometheus.Registerer
}

// breakdown returns a fault that begins at one of the next calls for some files.
func (d dice) breakdown(path string) host.DiskFault {
	f := host.DiskFault{Path: path, Fails: pick(d, syscall.EIO, syscall.ENOSPC, syscall.EDQUOT), SyncsOnly: d.oneIn(2), Spares: d.bytes(1, 50) - 1}
	if path != "" {
		f.Spares = d.IntN(8)
	}
	if f.SyncsOnly {
		f.Spares /= 2
	}
	return f
}

// sweep returns disk faults. Each starts one or two system calls after the previous one.
func (d dice) sweep(path string, count int) []host.DiskFault {
	all := []host.DiskFault{d.breakdown(path)}
	for f := all[0]; len(all) < count; all = append(all, f) {
		f.SyncsOnly, f.Spares = false, f.Spares+1+d.IntN(2)
	}
	return all
}

// isRestartable reports whether cleatd exits with code 1, and names the disk's error. hraft
// panics if it cannot save its term, and systemd restarts cleatd after that abort, too.
func isRestartable(err error, cause syscall.Errno) bool {
	crashed := errors.Is(err, host.ErrPanic) && !says(err, "failed to save current term")
	return says(err, cause.Error()) && !errors.Is(err, daemon.ErrConfig) && !crashed
}

// failStarts breaks the disk in some starts of a member, and in the first ones of a new machine.
func failStarts(i *injection) func() {
	m := i.machine
	for _, path := range []string{"", pick(i.dice, "data/raft", "data/state", ".db")} {
		m.failStart(i.breakdown(path))
	}
	deal(i.cluster.plan, 42, i.failEachCreation, i.failStartsInCompactions)()
	if i.cluster.plan.voters == 1 { // others are ready before they replay their log
		i.leaveBacklog()
		f := i.breakdown(pick(i.dice, ".sst", ".blob"))
		f.Slow, f.SyncsOnly, f.Spares = i.duration(100*time.Millisecond, 300*time.Millisecond), true, 0
		m.failStart(f)
	}
	m.start()
	i.failFirstStarts()
	return nothing
}

// leaveBacklog kills the member when its log is many memtables ahead of its state. Its
// memtables are larger meanwhile, so that no write stalls.
func (i *injection) leaveBacklog() {
	m, sizes := i.machine, &i.cluster.plan.sizes
	usual := sizes.memtable
	sizes.memtable *= 16
	m.start()
	m.awaitReady()
	sizes.memtable = usual
	w := m.newWriter(i.dice)
	defer w.close()
	defer m.Disk.Inject(host.DiskFault{Path: "data/state", Hangs: true})()
	w.timeout = 5 * time.Millisecond
	for range 110 { // several batches
		_ = w.put(i.noise(usual / 10)) // any backlog will do
	}
	m.kill()
}

// failEachCreation lets each start create one more file, until the member gets ready.
func (i *injection) failEachCreation() {
	m := i.machine
	m.settings["access-log"] = m.path("access.log")
	defer delete(m.settings, "access-log")
	for spares := 0; spares == 0 || spares < 30 && !errors.Is(m.process.Err(), host.ErrKilled); spares++ {
		m.failStart(host.DiskFault{Fails: pick(i.dice, diskErrors...), Creations: true, Spares: spares})
	}
}

// failStartsInCompactions leaves Pebble compactions for the next starts. These are late at
// random places, so that the disk fails in the background at any of their steps.
func (i *injection) failStartsInCompactions() {
	const pebble = "github.com/cockroachdb/pebble/v2"
	m := i.machine
	m.start()
	if !m.awaitReady() {
		return
	}
	end := m.process.Delay(host.Delays{OneIn: 1, Chance: 1, Longest: time.Hour, Packages: []string{pebble + ".(*DB).compact."}})
	w := m.newWriter(i.dice)
	for range 12 {
		_ = w.put(i.noise(i.cluster.plan.sizes.memtable / 2)) // any flushes will do
	}
	w.close()
	m.kill()
	end()
	m.settings["quota-backend-bytes"] = fmt.Sprint(1 << 30) // the start then measures the store
	defer delete(m.settings, "quota-backend-bytes")
	for range 8 {
		disarm := m.Disk.BeforeChange(1, func(path string) bool { return strings.Contains(path, "MANIFEST") }, func() {
			time.AfterFunc(100*time.Millisecond, m.process.Delay(host.Delays{
				OneIn: 1, Chance: pick(i.dice, 0.5, 0.2, 0.05), Longest: 100 * time.Millisecond, Packages: []string{pick(i.dice, pebble, module+"kv", module)},
				Callers: []string{module + pick(i.dice, "daemon.Open", "kv.Open", "kv.(*Store)", "kv/internal/engine")},
			}))
		})
		// Pebble writes and syncs a new manifest first. A failed write leaves the compaction for the next start.
		m.failStart(host.DiskFault{Path: "MANIFEST", Fails: pick(i.dice, diskErrors...), Spares: 2})
		disarm()
	}
}

func (m *machine) failStart(f host.DiskFault) {
	m.kill()
	m.logf("the disk breaks: %+v", f)
	e := &excuse{func(err error) bool { return isRestartable(err, f.Fails) }}
	m.excuses[e] = true
	defer delete(m.excuses, e)
	defer m.Disk.Inject(f)()
	m.start()
	limit := m.cluster.plan.failedStartTime()
	for until := host.Now() + limit; !m.awaitReady() && m.process.Running(); {
		if host.Now() > until {
			m.cluster.failf(ruleFailedStart, "%s is not ready and has not exited after %s", m, limit)
		}
	}
	m.kill()
	m.awaitExit()
}

// failFirstStarts has a machine outside the cluster create all files of a member, in the
// order of these paths. Each start continues with what the last one has left.
func (i *injection) failFirstStarts() {
	c := i.cluster
	m := &machine{Machine: host.NewMachine("new"), cluster: c, role: voter, settings: map[string]string{"raft-log": deal(c.plan, 41, "wal", "boltdb")}}
	for _, f := range slices.Concat(i.sweep("", 1), i.sweep("data/state", 1), i.sweep("data/raft/", 4), i.sweep("data/pki", 3)) {
		m.logf("the disk breaks: %+v", f)
		heal := m.Disk.Inject(f)
		err := m.startAlone()
		heal()
		if err == nil {
			return
		}
		if !isRestartable(err, f.Fails) {
			c.failf(ruleFailedStart, "%s: %v", m, err)
		}
		if i.oneIn(8) {
			m.PowerOff()
		}
	}
	if err := m.startAlone(); err != nil {
		c.failf(ruleFailedStart, "%s, after its disk was repaired: %v", m, err)
	}
}

// startAlone runs a member that no checker knows until it is ready, and founds its cluster if necessary.
func (m *machine) startAlone() error {
	m.watchNames()
	p := m.Start(nil, func(p *host.Process) error {
		config, err := settings.Load(os.DevNull, nil, m.flags(p))
		if err == nil {
			_, err = daemon.Open(context.Background(), daemon.Options{
				Config: config, Level: new(slog.LevelVar), Logger: slog.New(slog.DiscardHandler), Probe: loneProbe{probe{m}}, Steps: m.cluster.plan.tuning.steps(),
				InitIfEmpty: true,
			})
		}
		return err
	})
	if limit := m.cluster.plan.failedStartTime(); sleep(limit, p.Done()) {
		m.cluster.failf(ruleFailedStart, "%s is not ready and has not exited after %s", m, limit)
	}
	m.logf("the start ends: %v", p.Err())
	return p.Err()
}

// loneProbe gives a member outside the cluster the sizes of the plan.
type loneProbe struct{ probe }

func (p loneProbe) OpenRaft(c raft.Config, machine raft.Machine, _ *state.Machine) (*raft.Node, error) {
	c.SegmentBytes = p.cluster.plan.sizes.segment
	node, err := raft.Open(c, machine)
	if err == nil {
		host.Outside(p.checkDurableNames)
		p.watchStatus(node)
	}
	return node, err
}

func (m *machine) watchNames() { m.space.unsyncedNames = m.Disk.WatchNames() }

// checkDurableNames requires that a power loss would not take away the identity, the keys or
// the files of raft that a start has found.
func (m *machine) checkDurableNames() {
	if m.space.unsyncedNames == nil {
		return
	}
	for _, path := range m.space.unsyncedNames() {
		needed := path == "data/member.json" || filepath.Dir(path) == "data/pki" || strings.HasPrefix(path, "data/raft/")
		if needed && !strings.Contains(path, ".tmp") && filepath.Ext(path) != ".sum" && path != "data/raft/ballast" {
			m.cluster.failf(ruleDurableStart, "%s starts with %s, whose name is not synced", m, path)
		}
	}
	m.space.unsyncedNames = nil
}
