// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// regroup stops the old members, and lets some join the founder one at a time. The rest
// leave the run.
func (a *aftermath) regroup(founder *machine) {
	old := shuffled(a.dice, a.except(founder))
	restarts := map[*machine]func(){}
	for _, m := range old {
		restarts[m] = a.crash(m)
	}
	for _, release := range a.lost {
		release()
	}
	a.lost, a.former.silent = nil, 0
	count := min(len(old), pick(a.dice, 1, 2, 2, 2, 3))
	a.machines = slices.DeleteFunc(slices.Clone(a.machines), func(m *machine) bool { return slices.Contains(old[count:], m) })
	a.storm(func() {
		for _, m := range old[:count] {
			a.join(m, founder, restarts[m])
		}
	})
	a.former.silent = host.Now()
	for _, m := range a.members() {
		a.checkWrites(m)
	}
	a.awaitAgents()
}

// join makes an old member one of the founder's cluster: with --discard, or with an
// empty disk. A sole voter has a leader, and refuses to leave.
func (a *aftermath) join(m, founder *machine, restart func()) {
	had, soleVoter := m.served, len(m.member.voters()) == 1 && m.role == voter
	invite := []string{"invite"}
	if m.role = voter; a.oneIn(5) {
		m.role, invite = learner, append(invite, "--learner")
	}
	var token string
	a.insist(ruleProcedure, "an invitation", func(ctx context.Context) error {
		output, err := founder.cleatctl(ctx, invite...)
		token = tokenPattern.FindString(output)
		return err
	})
	discards := !soleVoter && !a.oneIn(4)
	if !discards {
		m.empty()
		m.Disk.WriteFile("token", token)
		m.settings["join"], m.settings["token-file"] = founder.address(peerPort), m.path("token")
	}
	restart()
	a.insist(ruleProcedure, fmt.Sprint("the join of ", m), func(ctx context.Context) error {
		s, err := a.status(ctx, m)
		switch {
		case err != nil:
			return errors.Join(err, m.refused)
		case s.ClusterId != a.current.id && discards:
			_, err := m.cleatctl(ctx, "join", "--discard", "--no-wait", "--token", token, founder.address(peerPort))
			return errors.Join(err, errors.New("it is in its old cluster"))
		}
		return hasJoined(s, a.current.id, m.role)
	})
	if discards {
		a.checkKept(m, had)
	}
}

func hasJoined(s *admin.StatusResponse, cluster uint64, role memberRole) error {
	if r := s.GetRaft(); s.ClusterId != cluster || r.GetLeader() == 0 || r.GetApplied() == 0 || r.GetLearner() != (role == learner) {
		return fmt.Errorf("it is in cluster %x: %v", s.ClusterId, r)
	}
	return nil
}

// empty gives a stopped machine an empty data directory, and no cluster to look for.
func (m *machine) empty() {
	m.logf("the data directory is moved away")
	if err := os.RemoveAll(m.path("data")); err != nil {
		panic(err)
	}
	m.Disk.Sync()
	for _, name := range []string{"join", "token-file", "cluster-token-file"} {
		delete(m.settings, name)
	}
}

// checkKept recovers a copy of the former member's directory, as the docs advise.
func (a *aftermath) checkKept(m *machine, had served) {
	time.Sleep(time.Second)                         // a deletion would follow the catching up
	kept, _ := filepath.Glob(m.path("data/kept/*")) // the pattern is valid
	err := errors.New("it is gone")
	for _, dir := range kept {
		if spare := a.spareWith(readFiles(dir)); spare.clusterID() == had.cluster {
			var output string
			if output, err = spare.recoverOffline(); err == nil && numberAfter(output, "at revision") < had.revision {
				err = errors.New(output)
			}
			if err == nil {
				break
			}
		}
	}
	a.require(ruleLastCopy, err, "the data of %s with revision %d", m, had.revision)
	a.reach(stateDiscarded)
}

// letReturn starts the lost members again, or reconnects them.
func (a *aftermath) letReturn() {
	a.logf("the old members return")
	a.former.silent = 0
	a.storm(together(a.lost...))
	a.lost = nil
}
