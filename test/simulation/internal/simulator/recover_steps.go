// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// Most writes of a recovery or an installation are the store's, so a crash at a random one
// seldom falls between two of the other steps. A copy of the directory at each step shows
// what a kill would leave there.

// copySteps copies the data directory whenever its names outside the store and the log
// have changed.
func (m *machine) copySteps(temporary bool, during func()) (steps []files) {
	last := m.stepNames(temporary)
	defer m.Disk.BeforeChange(math.MaxInt, func(path string) bool {
		if strings.HasPrefix(path, "data/state") {
			return false
		}
		if names := m.stepNames(temporary); !slices.Equal(names, last) {
			last, steps = names, append(steps, readFiles(m.path("data")))
		}
		return false
	}, nothing)()
	during()
	return steps
}

func (m *machine) stepNames(temporary bool) (names []string) {
	for _, dir := range []string{"data", "data/raft", "data/raft/labels"} {
		entries, _ := os.ReadDir(m.path(dir)) // it may be missing
		for _, e := range entries {
			if temporary || filepath.Ext(e.Name()) != ".tmp" {
				names = append(names, e.Name())
			}
		}
	}
	return names
}

// readLogEnd returns what cleatd recover shows for a stopped member.
func (m *machine) readLogEnd() (end raft.LogEnd, err error) {
	err = m.runToEnd("the end of the log", func(p *host.Process) error {
		o, err := m.options(p)
		o.Logger = slog.New(slog.DiscardHandler)
		if err == nil {
			end, err = daemon.ReadLogEnd(o)
		}
		return err
	})
	return end, err
}

// mustStartFirst reports whether only a start can tell where a log ends.
func mustStartFirst(err error) bool { return says(err, "start it") }

// checkSteps examines what a kill leaves at each step of the recovery, and repeats it from some.
func (r *copyRecovery) checkSteps(d dice) {
	for _, data := range r.steps {
		m := r.cluster.spareWith(data)
		if raft.IsRecovering(m.path("data/raft")) {
			if end, err := m.readLogEnd(); end != r.end && !errors.Is(err, raft.ErrRecovering) {
				r.cluster.failf(ruleLogEnd, "it shows %+v in a recovery from %+v: %v", end, r.end, err)
			}
		}
		if r.before.removed || d.oneIn(6) { // the start of a removed member costs little
			r.checkStart(host.ErrKilled)
		}
		if d.oneIn(6) {
			r.repeat()
		}
	}
}

// inspectRemoved is inspect, but also looks at the data of a member that exits as removed.
// That one rejoins or advises to empty its directory, so no recovery may have changed it.
func (m *machine) inspectRemoved() (*inspector, error) {
	i, err := m.inspect()
	if !says(err, "was removed from cluster") {
		return i, err
	}
	note, err := os.ReadFile(m.path("data/removed"))
	if err = errors.Join(err, os.Remove(m.path("data/removed"))); err != nil {
		panic(err)
	}
	defer m.Disk.WriteFile("data/removed", string(note))
	i, err = m.inspect()
	i.removed = true
	return i, err
}

// copyInstallation copies the steps of the next installation of a checkpoint.
func (a *aftermath) copyInstallation() {
	m := a.await(trigger{event: installs, count: 1}, a.ended)
	if m != nil {
		a.installation = m.copySteps(true, func() { time.Sleep(20 * time.Millisecond) })
	}
}

// checkInstallation requires that a member that is killed at one of these steps shows the
// end of the log with which it starts.
func (a *aftermath) checkInstallation() {
	steps := shuffled(a.dice, a.installation)
	a.installation = nil
	for _, data := range steps[:min(len(steps), 4)] {
		m := a.spareWith(data)
		shown, err := m.readLogEnd()
		if mustStartFirst(err) {
			continue
		}
		if started, refusal := m.inspect(); refusal == nil && (err != nil || started.end != shown) {
			a.failf(ruleLogEnd, "it shows %+v, and starts with %+v: %v", shown, started.end, err)
		}
	}
}

// checkPendingEnd requires that a member does not show a checkpoint that it has yet to install.
func (m *member) checkPendingEnd(checkpoint uint64) {
	end, err := m.node.LogEnd()
	if has := max(m.node.Status().Last, m.state.AppliedIndex()); err == nil && end.Index == checkpoint && has < checkpoint {
		host.Outside(func() {
			m.machine.cluster.failf(ruleLogEnd, "%s shows entry %d, and has entry %d", m.machine, end.Index, has)
		})
	}
}
