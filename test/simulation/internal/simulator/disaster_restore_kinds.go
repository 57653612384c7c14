// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	stateChainRestored = "a continuous backup is restored"
	stateRestoredTwice = "a snapshot is restored twice"
)

// restoreChain loses all members, and restores the continuous backup of one: up to its end, or up
// to a revision before the last writes.
func (a *aftermath) restoreChain() {
	s := a.chains
	if s == nil {
		a.restoreBackup()
		return
	}
	defer func(flaky bool) { s.flaky = flaky }(s.flaky)
	s.flaky = false
	a.settle()
	m := pick(a.dice, a.members()...)
	a.write(1)
	promised := a.readAll(m).Header.Revision
	a.awaitChains([]*machine{m})
	a.write(1 + a.IntN(3))
	a.lost = append(a.lost, a.crash(a.except(m)...))
	restart := a.crash(m)
	a.noteOutage()

	target := filepath.Join(chainServer, m.chainTarget())
	chain := slices.MaxFunc(openChains(target, a.current.id, s.identities()), func(c, o daemon.ProbedChain) int {
		return c.Number - o.Number
	})
	var args []string
	hasPromised := func(r daemon.ProbedRange) bool { return r.FirstRevision <= promised && promised <= r.LastRevision }
	if a.has("an earlier revision", 1, 2) && slices.ContainsFunc(chain.Ranges, hasPromised) {
		args = append(args, fmt.Sprint("--at=", promised))
	}
	if s.identity != nil {
		m.Disk.WriteFile("identity", s.identity.String())
		args = append(args, "--identity="+m.path("identity"))
	}
	key, err := os.ReadFile(m.path("data/pki/cluster.key"))
	if err == nil {
		m.Disk.WriteFile("cluster.key", string(key))
		args = append(args, "--cluster-key="+m.path("cluster.key"))
	}
	a.agentsFind = a.agentsFind && err == nil && m.role == voter
	m.empty()
	_, err = m.offline("restore", append(args, filepath.Join(target, chain.Name))...)
	a.require(ruleProcedure, err, "the restore of %s", chain.Name)
	a.storm(restart)
	a.found(m, promised)
	a.reach(stateChainRestored)
	a.regroup(m)
}

// restoreTwice loses a restored cluster, and restores the same snapshot again. The second restore
// knows nothing of the first, so only the clock keeps their revisions apart.
func (a *aftermath) restoreTwice() {
	m, s := pick(a.dice, a.members()...), a.snapshot()
	a.write(1)
	a.lost = append(a.lost, a.crash(a.except(m)...))
	restart := a.crash(m)
	a.noteOutage()
	// The limits of state.FirstRevision: the administrator chooses the revision, or a clock was ahead.
	covered := !a.has("a revision bump", 1, 4) && s.Revision < state.ClockRevision(m.now())
	a.restore(m, s.path, s.Revision, restart)
	if covered {
		a.write(1 + a.IntN(3))
		a.checkInformer()
		a.restore(m, s.path, s.Revision, a.crash(m))
		a.reach(stateRestoredTwice)
	}
	a.agentsFind = false
	a.regroup(m)
}

// now reads the machine's clock.
func (m *machine) now() (now time.Time) {
	<-m.Start(nil, func(*host.Process) error {
		now = time.Now()
		return nil
	}).Done()
	return now
}
