// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// recoverMinority loses the majority, and recovers the survivor with the newest log.
func (a *aftermath) recoverMinority() *machine {
	if a.oneIn(4) {
		a.checkRefusal(pick(a.dice, a.members()...), "the cluster is healthy")
	}
	survivors, online := a.minority(), !a.oneIn(3)
	if len(survivors) == 0 { // a cluster of one
		survivors, online = a.members(), false
	}
	stalled := a.loseMajority(survivors)
	ends := a.logEnds(survivors)
	slices.SortStableFunc(survivors, func(m, o *machine) int { return ends[o].Compare(ends[m]) })
	m, last := survivors[0], survivors[len(survivors)-1]
	if ends[last] != ends[m] && !stalled {
		a.checkRefusal(last, fmt.Sprint(m, " has a newer log"))
		a.reach(stateOlderLog)
	}
	promised := max(m.served.revision, a.current.revisionAt(ends[m]))
	a.agentsFind = a.agentsFind && m.role == voter
	if online && (stalled || a.oneIn(2)) {
		// Members with a hanging disk respond, and a leader among them still appends.
		if err := m.recoverOnline(); !stalled || err == nil || strings.Contains(err.Error(), "needs no recovery") {
			a.require(ruleProcedure, err, "the recovery of %s", m)
		}
		online = false
	}
	a.storm(func() { a.recoverMember(m, online) })
	if len(survivors) == 1 && !slices.ContainsFunc(a.except(m), func(o *machine) bool { return o.holds == 0 }) {
		a.noteSilence()
	}
	a.found(m, promised)
	if !a.oneIn(3) {
		a.letReturn()
		a.checkSuperseded(m)
	}
	return m
}

// recoverRemoved recovers a member that the cluster has removed, with or without its
// knowledge. The cluster goes on until the operator gives it up.
func (a *aftermath) recoverRemoved() *machine {
	members := shuffled(a.dice, a.members())
	m := members[0]
	if len(members) < 2 || !a.isMajority(members[1:]) {
		return a.recoverMinority()
	}
	m.excuse(func(err error) bool { return says(err, "was removed") })
	id, rest, restart, catchUp := m.member.id, members[1:], nothing, nothing
	if a.oneIn(2) {
		restart = a.halt(m)
	}
	if a.isMajority(rest[1:]) { // one misses the removal
		catchUp, rest = a.halt(rest[0]), rest[1:]
	}
	a.insist(ruleProcedure, fmt.Sprint("the removal of ", m), func(ctx context.Context) error {
		_, err := pick(a.dice, rest...).cleatctl(ctx, "member", "remove", fmt.Sprintf("%x", id))
		return unlessSays(err, "member not found")
	})
	a.settle()
	restart = together(restart, a.halt(m))
	promised := m.served.revision
	m.settings["on-removal"] = pick(a.dice, "stop", "rejoin")
	_, err := m.recoverOffline()
	delete(m.settings, "on-removal")
	a.require(ruleProcedure, err, "the recovery of the removed %s", m)
	restart()
	a.agentsFind = false
	a.found(m, promised)
	catchUp()
	a.settle()
	for _, o := range a.except(m) {
		a.insist(ruleBystander, fmt.Sprint("a write at ", o), func(context.Context) error {
			_, err := a.put(o)
			return err
		})
	}
	return m
}

// minority returns up to half of the voters and some learners. It is empty only if the
// cluster has a single member.
func (a *aftermath) minority() (survivors []*machine) {
	members := shuffled(a.dice, a.members())
	room := len(slices.DeleteFunc(a.members(), func(m *machine) bool { return m.role != voter })) / 2
	for _, m := range members {
		if (m.role != voter || room > 0) && (len(survivors) == 0 || !a.oneIn(4)) {
			if survivors = append(survivors, m); m.role == voter {
				room--
			}
		}
	}
	return survivors
}

// loseMajority takes the other members away from the survivors, and waits until those are
// at rest. It reports whether the others are only stalled by their disks.
func (a *aftermath) loseMajority(survivors []*machine) (stalled bool) {
	lost := a.except(survivors...)
	a.logf("only %v survive", survivors)
	if a.oneIn(6) {
		a.settle()
		a.lost = append(a.lost, each(lost, func(m *machine) func() {
			return together(m.Disk.Inject(host.DiskFault{Hangs: true}), m.excuse(isLate))
		}))
		time.Sleep(time.Second)
		return true
	}
	a.storm(func() {
		if lagging := pick(a.dice, survivors...); a.oneIn(2) {
			defer a.halt(lagging)()
			time.Sleep(a.duration(time.Millisecond, 3*a.plan.timeout))
		}
		if a.oneIn(4) {
			a.lost = append(a.lost, cut(linksBetween(survivors, lost)))
			return
		}
		a.lost = append(a.lost, a.crash(lost...))
	})
	if a.oneIn(3) {
		a.crash(survivors...)()
	}
	a.settle()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_, _ = pick(a.dice, survivors...).saveSnapshot(ctx) // it checks the result, if there is one
	return false
}

func linksBetween(these, those []*machine) (links []host.Link) {
	for _, m := range these {
		for _, o := range those {
			links = append(links, host.Link{From: m.Machine, To: o.Machine}, host.Link{From: o.Machine, To: m.Machine})
		}
	}
	return links
}

// logEnds returns what cleatctl status shows under LOG ENDS AT.
func (a *aftermath) logEnds(machines []*machine) map[*machine]raft.LogEnd {
	ends := map[*machine]raft.LogEnd{}
	for _, m := range machines {
		a.insist(ruleProcedure, fmt.Sprint("the status of ", m), func(ctx context.Context) error {
			s, err := a.status(ctx, m)
			ends[m] = raft.LogEnd{Term: s.GetRaft().GetLastTerm(), Index: s.GetRaft().GetLastIndex()}
			return err
		})
	}
	return ends
}

func (m *machine) recoverOnline() error {
	_, err := m.cleatctl(context.Background(), "recover", "--force-new-cluster")
	if err == nil {
		m.cluster.reach(stateRecovered)
	}
	return err
}

func (a *aftermath) checkRefusal(m *machine, reason string) {
	if m.recoverOnline() == nil {
		a.require(ruleRefuses, errors.New(reason), "%s is recovered", m)
	}
}

// recoverMember repeats the recovery until the member runs in a new cluster. Only the
// offline command finishes one that was interrupted.
func (a *aftermath) recoverMember(m *machine, online bool) {
	interruptions := pick(a.dice, 0, 1, 1, 2)
	a.insist(ruleProcedure, fmt.Sprint("the recovery of ", m), func(ctx context.Context) error {
		if s, err := a.status(ctx, m); err == nil && s.ClusterId != a.current.id {
			return nil
		}
		if m.refused == nil && m.clusterID() != a.current.id {
			return errors.New("it does not respond")
		}
		if online && m.refused == nil {
			return errors.Join(m.recoverOnline(), errors.New("it has the old cluster ID"))
		}
		defer a.halt(m)()
		if interruptions--; interruptions >= 0 {
			defer m.interrupt(a.dice, 100)()
		}
		_, err := m.recoverOffline()
		return errors.Join(err, errors.New("it does not run"))
	})
}

// checkSuperseded requires that all old members stop writing.
func (a *aftermath) checkSuperseded(recovered *machine) {
	old := a.except(recovered)
	for _, m := range old {
		a.insist(ruleYields, fmt.Sprint("the old member ", m), func(ctx context.Context) error {
			s, err := a.status(ctx, m)
			if m.refused != nil || s.GetSuperseded() != "" {
				return nil
			}
			return errors.Join(err, errors.New("it is not superseded"))
		})
	}
	if len(old) == 0 {
		return
	}
	since, m := host.Now(), pick(a.dice, old...)
	a.halt(m)()
	time.Sleep(3 * a.plan.timeout)
	a.checkRefusal(m, fmt.Sprint(recovered, " was recovered already"))
	if a.former.lastAck > since {
		a.require(ruleYields, errors.New("it has acknowledged a write"), "%s is superseded", a.former)
	}
	a.reach(stateSuperseded)
}
