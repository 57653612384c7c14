// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// idleMachine is down, and has the data of a former cluster.
type idleMachine struct {
	*machine
	restart func()
}

// regroup stops the old members, and gives the founder's cluster the next shape.
func (a *aftermath) regroup(founder *machine) {
	for _, m := range shuffled(a.dice, a.except(founder)) {
		a.idle = append(a.idle, idleMachine{m, a.crash(m)})
	}
	together(a.lost...)()
	a.lost, a.machines, a.backups.minority = nil, slices.Concat([]*machine{founder}, a.agents()), nil
	a.checkCaches()
	if a.agentsFind && a.has("a patient operator", 1, 2) {
		a.awaitAgents()
	}
	a.former.silent = false
	kept := map[*machine]served{}
	a.storm(func() {
		for _, role := range slices.Concat(slices.Repeat([]memberRole{voter}, a.next.voters-1), slices.Repeat([]memberRole{learner}, a.next.learners)) {
			m, had := a.join(founder, role)
			kept[m] = had
		}
	})
	time.Sleep(a.plan.timeout / 2) // a deletion would follow the catching up
	for _, m := range a.members() {
		a.checkWrites(m)
		if kept[m].cluster != 0 {
			a.checkKept(m, kept[m])
		}
	}
	a.logInAgain(founder)
	a.agentsFind = false // they may not yet know all members
}

// join adds a member to the founder's cluster: an old one with --discard or with an empty
// disk, or a new machine. It returns what the data that the machine keeps has served.
func (a *aftermath) join(founder *machine, role memberRole) (_ *machine, had served) {
	invite := []string{"invite"}
	if role == learner {
		invite = append(invite, "--learner")
	}
	var token string
	a.insist(ruleProcedure, "an invitation", func(ctx context.Context) error {
		output, err := founder.cleatctl(ctx, invite...)
		token = tokenPattern.FindString(output)
		return err
	})
	m, restart := a.takeMachine()
	// A sole voter has a leader, and refuses to leave.
	discards := m.member != nil && (len(m.member.voters()) > 1 || m.role != voter) && a.oneIn(2)
	m.role = role
	if discards {
		had = m.served
	} else {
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
			err := a.contestJoin(m, func() error {
				_, err := m.cleatctl(ctx, "join", "--discard", "--no-wait", "--token", token, founder.address(peerPort))
				return err
			})
			return errors.Join(err, errors.New("it is in its old cluster"))
		}
		return hasJoined(s, a.current.id, role)
	})
	return m, had
}

// contestJoin may run a join while a second operator's recovery of the same machine is in
// flight. That operator gives up unless the join is accepted first, so no third cluster forms.
func (a *aftermath) contestJoin(m *machine, join func() error) error {
	if a.hasStorms() || host.Now() < a.calmAt || a.oneIn(3) { // a fault could delay the cancellation
		return join()
	}
	timeout := a.duration(200*time.Millisecond, time.Second) // the member waits half of it for a commit
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	giveUp, client, result := time.AfterFunc(timeout/4, cancel), admin.NewAdminClient(a.conn(m)), make(chan error, 1)
	go func() {
		_, err := client.Recover(ctx, &admin.RecoverRequest{ForceNewCluster: true})
		m.logf("a recovery during the join: %v", err)
		result <- err
	}()
	time.Sleep(time.Millisecond)
	err := join()
	if err == nil && giveUp.Stop() && <-result == nil {
		a.require(ruleRefuses, errors.New("it has joined another cluster meanwhile"), "%s is recovered", m)
	}
	return err
}

// takeMachine adds an idle or a new machine to the run. It is down until start is called.
func (a *aftermath) takeMachine() (_ *machine, start func()) {
	if len(a.idle) == 0 {
		m := a.addMachine(voter)
		a.admit(m)
		return m, m.hold()
	}
	last := a.idle[len(a.idle)-1]
	a.idle, a.machines = a.idle[:len(a.idle)-1], append(a.machines, last.machine)
	return last.machine, last.restart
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
	m.writeData(nil)
	m.forgetJoin()
}

func (m *machine) forgetJoin() {
	for _, name := range []string{"join", "token-file", "cluster-token-file"} {
		delete(m.settings, name)
	}
}

// checkKept finds the former member's directory, may recover a copy as the docs advise,
// and deletes it.
func (a *aftermath) checkKept(m *machine, had served) {
	kept, _ := filepath.Glob(m.path("data/kept/*")) // the pattern is valid
	slices.Reverse(kept)                            // an older one may be of the same cluster
	i := slices.IndexFunc(kept, func(dir string) bool {
		text, _ := os.ReadFile(filepath.Join(dir, "member.json")) // it may be missing
		return strings.Contains(string(text), fmt.Sprintf("%x", had.cluster))
	})
	if i < 0 {
		a.require(ruleLastCopy, errors.New("it is gone"), "the data of %s with revision %d", m, had.revision)
	}
	if a.oneIn(3) {
		spare := a.spareWith(readFiles(kept[i]))
		_, err := spare.recoverOffline()
		if got := spare.recovered(had.cluster).revision; err == nil && got < had.revision {
			err = fmt.Errorf("its recovery keeps revision %d", got)
		}
		a.require(ruleLastCopy, err, "the data of %s with revision %d", m, had.revision)
	}
	a.insist(ruleProcedure, "the deletion of kept data", func(ctx context.Context) error {
		if _, err := os.Stat(kept[i]); err != nil {
			return nil // an earlier attempt has succeeded
		}
		_, err := m.cleatctl(ctx, "kept", "delete", filepath.Base(kept[i]))
		return err
	})
	a.reach(stateDiscarded)
}
