// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// comeback is what the lost members do after a recovery.
type comeback int

const (
	never     comeback = iota
	openly             // they reach the recovered member at once
	unseen             // they form their cluster before they reach it
	displaced          // unseen, and it has swapped its address with one of them
)

// recoverMinority loses the majority, and recovers the survivor with the newest log.
func (a *aftermath) recoverMinority() {
	if a.has("a needless attempt", 1, 4) {
		a.settle()
		a.checkRefusal(pick(a.dice, a.members()...), "the cluster is healthy")
	}
	survivors := a.minority()
	lost := a.except(survivors...)
	back := vary(a.disaster, "comeback", never, openly, unseen, displaced, displaced)
	if len(votersOf(lost)) < 2 || !a.isMajority(lost) { // one must keep its address
		back = min(back, openly)
	}
	online := len(lost) > 0 && back != displaced && a.has("an online recovery", 2, 3)
	a.loseMajority(survivors, back < unseen && a.has("a partition", 1, 4))
	m, promised := a.chooseSurvivor(survivors)
	if m.intact() {
		data := readFiles(m.path("data"))
		a.recoverCopy(data, m.served, a.dice)
		a.salvageOnLostDevice(data)
	}
	if len(lost) > 0 && a.has("a locked CA", 1, 4) {
		a.checkLocked(m)
	}
	var moved *machine
	if back == displaced {
		moved = pick(a.dice, lost...)
		a.swapAddresses(m, moved)
	}
	if online {
		a.attemptOnline(m)
	}
	a.storm(func() { a.recoverMember(m, online) })
	a.found(m, promised)
	switch back {
	case openly:
		a.letReturn()
	case unseen, displaced:
		a.letReturnUnseen(m, lost)
	}
	if back != never {
		a.checkSuperseded(m, a.except(m, moved)) // no member looks at its own address
	}
	a.regroup(m)
}

// recoverFromStall recovers a member while the disks of the majority hang. Those members
// respond and vote, so the cluster may keep its leader.
func (a *aftermath) recoverFromStall() {
	a.settle()
	survivors := a.minority()
	stalled := a.except(survivors...)
	if len(stalled) == 0 {
		a.recoverMinority()
		return
	}
	a.logf("the disks of %v hang", stalled)
	a.lost = append(a.lost, each(stalled, func(m *machine) func() {
		return together(m.Disk.Inject(host.DiskFault{Hangs: true}), m.excuse(isLate))
	}))
	time.Sleep(a.duration(10*time.Millisecond, time.Second))
	a.noteOutage()
	m := pick(a.dice, survivors...)
	promised := m.served.revision
	if err := m.recoverOnline(); says(err, "needs no recovery") { // another log may be newer, because a leader still appends
		a.require(ruleProcedure, err, "the recovery of %s", m)
	}
	a.recoverMember(m, false)
	a.agentsFind = a.agentsFind && m.role == voter
	a.found(m, promised)
	if a.oneIn(2) {
		a.letReturn()
		a.checkSuperseded(m, a.except(m))
	}
	a.regroup(m)
}

// recoverRemoved recovers a member that the cluster has removed, with or without its
// knowledge. The cluster goes on until the operator gives it up.
func (a *aftermath) recoverRemoved() {
	a.settle()
	members := shuffled(a.dice, a.members())
	slices.SortStableFunc(members, func(m, o *machine) int { return len(votersOf([]*machine{m})) - len(votersOf([]*machine{o})) })
	if len(members) > 3 && a.oneIn(2) {
		members[0], members[1] = members[1], members[0]
	}
	m, rest, restart, catchUp := members[0], members[1:], nothing, nothing
	if !a.isMajority(rest) {
		a.recoverMinority()
		return
	}
	m.excuse(func(err error) bool { return says(err, "was removed") })
	id, unaware := m.member.id, a.has("no notice", 1, 2)
	if unaware {
		restart = a.halt(m)
	}
	if a.isMajority(rest[1:]) { // one misses the removal
		catchUp, rest = a.halt(rest[0]), rest[1:]
	}
	a.insist(ruleProcedure, fmt.Sprint("the removal of ", m), func(ctx context.Context) error {
		_, err := pick(a.dice, rest...).cleatctl(ctx, "member", "remove", fmt.Sprintf("%x", id))
		return unlessSays(err, "member not found")
	})
	sleep(3*a.plan.timeout, m.process.Done())
	restart = together(restart, a.halt(m))
	promised := m.served.revision
	if !unaware {
		if r := a.newCopyRecovery(readFiles(m.path("data")), m.served); r != nil {
			r.checkSteps(a.dice)
		}
	}
	m.settings["on-removal"] = vary(a.disaster, "on-removal", "stop", "rejoin", "rejoin", "rejoin")
	_, err := m.recoverOffline()
	delete(m.settings, "on-removal")
	a.require(ruleProcedure, err, "the recovery of the removed %s", m)
	restart()
	a.agentsFind = false
	a.found(m, promised)
	a.checkBystanders(rest) // so they have a leader
	catchUp()
	time.Sleep(2 * time.Second) // each looks for other clusters
	a.checkBystanders(a.except(m))
	a.regroup(m)
}

func (a *aftermath) checkBystanders(members []*machine) {
	for _, m := range members {
		a.insist(ruleBystander, fmt.Sprint("a write at ", m), func(context.Context) error {
			_, err := a.put(m, 0)
			return err
		})
	}
}

func votersOf(machines []*machine) []*machine {
	return slices.DeleteFunc(slices.Clone(machines), func(m *machine) bool { return m.role != voter })
}

// minority returns up to half of the voters and most learners, in the order in which they
// have joined, or the only member.
func (a *aftermath) minority() []*machine {
	var chosen []*machine
	room := len(votersOf(a.members())) / 2
	for _, m := range shuffled(a.dice, a.members()) {
		if (m.role != voter || room > 0) && (len(chosen) == 0 || !a.oneIn(8)) {
			chosen = append(chosen, m)
			if m.role == voter {
				room--
			}
		}
	}
	return slices.DeleteFunc(a.members(), func(m *machine) bool { return chosen != nil && !slices.Contains(chosen, m) })
}

// loseMajority takes the other members away from the survivors, of which one may lag, and
// waits until their logs are at rest.
func (a *aftermath) loseMajority(survivors []*machine, byPartition bool) {
	lost := a.except(survivors...)
	a.logf("only %v survive", survivors)
	for range 5 { // a recovery that applies these flushes in between
		a.overwriteScratch(4, 1000)
	}
	a.storm(func() {
		able := slices.DeleteFunc(slices.Clone(survivors), func(m *machine) bool { return !a.isMajority(a.except(m)) })
		fails := len(votersOf(able)) > 0 && len(survivors) > 1 && a.has("a failover", 3, 4)
		if !fails && len(able) > 0 && (len(survivors) > 1 || a.oneIn(3)) {
			defer a.halt(able[a.IntN(len(able))*a.IntN(2)])()
		}
		a.write(1 + a.IntN(3))
		if fails {
			defer a.depose(pick(a.dice, votersOf(able)...), survivors)()
		}
		if byPartition {
			a.lost = append(a.lost, cut(linksBetween(survivors, lost)))
		} else {
			a.lost = append(a.lost, a.crash(lost...))
		}
		if len(lost) > 0 {
			a.backups.minority, a.backups.minorityOf, a.backups.minoritySince = survivors, a.current.id, host.Now()
		}
	})
	if a.oneIn(4) {
		a.crash(survivors...)()
	}
	a.settle()
	a.noteOutage()
	time.Sleep(2 * a.plan.timeout) // a leader among them steps down
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if m := pick(a.dice, survivors...); a.oneIn(2) {
		_, _ = m.saveSnapshot(ctx, withoutQuorum) // it checks the result, if there is one
	} else {
		_, _ = m.cleatctl(ctx, "backup", "now") // noteBackup checks it
	}
}

// depose isolates a member as it begins to lead, so that its log ends with entries that are
// never committed. It returns when another survivor has the first entries of a successor.
func (a *aftermath) depose(m *machine, survivors []*machine) (heal func()) {
	over := make(chan struct{})
	time.AfterFunc(6*a.plan.timeout, func() { close(over) })
	if r := m.running(); r != nil && r.leads == 0 {
		r.observer.Campaign()
		a.awaitFrom(votes, over, a.except(m)...)
		outward := slices.DeleteFunc(linksBetween([]*machine{m}, a.except(m)), func(l host.Link) bool { return l.From != m.Machine })
		defer cut(outward)()
		time.Sleep(a.plan.timeout / 10) // the votes still arrive
	}
	a.logf("%s is isolated", m)
	heal = cut(linksBetween([]*machine{m}, a.except(m)))
	go func() { _, _ = a.put(m, 0) }() // it fails
	time.Sleep(a.plan.timeout / 4)     // its own entries are no longer in flight
	a.awaitFrom(acknowledges, over, survivors...)
	return heal
}

func linksBetween(these, those []*machine) (links []host.Link) {
	for _, m := range these {
		for _, o := range those {
			links = append(links, host.Link{From: m.Machine, To: o.Machine}, host.Link{From: o.Machine, To: m.Machine})
		}
	}
	return links
}

// chooseSurvivor returns the one with the newest log, and a revision that it has. One with
// an older log must refuse a recovery.
func (a *aftermath) chooseSurvivor(survivors []*machine) (newest *machine, promised int64) {
	var ends map[*machine]raft.LogEnd
	for _, m := range survivors {
		ends = a.logEnds(m, survivors)
	}
	byLog := func(m, o *machine) int { return ends[m].Compare(ends[o]) }
	newest, oldest := slices.MaxFunc(shuffled(a.dice, survivors), byLog), slices.MinFunc(survivors, byLog)
	if ends[oldest] != ends[newest] {
		a.checkRefusal(oldest, fmt.Sprint(newest, " has a newer log"))
		a.reach(stateOlderLog)
	}
	a.agentsFind = a.agentsFind && newest.role == voter
	return newest, max(newest.served.revision, a.current.revisionAt(ends[newest]))
}

// logEnds returns what cleatctl status on one survivor shows under LOG ENDS AT for all.
func (a *aftermath) logEnds(at *machine, survivors []*machine) map[*machine]raft.LogEnd {
	ends := map[*machine]raft.LogEnd{}
	a.insist(ruleProcedure, fmt.Sprint("the status of ", at), func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond) // it waits half of that for the lost members
		defer cancel()
		s, err := admin.NewAdminClient(a.conn(at)).Status(ctx, &admin.StatusRequest{Members: true})
		if err != nil {
			return err
		}
		for _, m := range survivors {
			r := s.Raft
			if m != at {
				i := slices.IndexFunc(s.Members, func(o *admin.MemberStatus) bool { return o.Id == m.member.id && o.Status != nil })
				if i < 0 {
					return fmt.Errorf("it does not show the log of %s", m)
				}
				r = s.Members[i].Status.Raft
			}
			ends[m] = raft.LogEnd{Term: r.GetLastTerm(), Index: r.GetLastIndex()}
		}
		return nil
	})
	return ends
}

// swapAddresses exchanges the addresses of a survivor and a lost member. The setting join
// is gone, so members know the former addresses only from their configuration.
func (a *aftermath) swapAddresses(survivor, lost *machine) {
	a.logf("%s and %s swap their addresses", survivor, lost)
	defer a.halt(survivor)()
	survivor.Address, lost.Address = lost.Address, survivor.Address
	for _, m := range a.members() {
		m.forgetJoin()
	}
	a.agentsFind = false
}

func (m *machine) recoverOnline() error {
	err := m.forceRecovery()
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

// checkLocked requires that a member refuses a recovery while it cannot issue a certificate.
func (a *aftermath) checkLocked(m *machine) {
	ca := func(verb string) {
		a.insist(ruleProcedure, fmt.Sprint("the CA of ", m), func(ctx context.Context) error {
			_, err := m.cleatctl(ctx, "ca", verb)
			return err
		})
	}
	ca("lock")
	a.checkRefusal(m, "its CA is locked")
	ca("unlock")
}

// attemptOnline may make a first attempt before any storm.
func (a *aftermath) attemptOnline(m *machine) {
	switch vary(a.disaster, "first attempt", "success", "success", "lost device", "lost device", "none") {
	case "success":
		a.require(ruleProcedure, m.recoverOnline(), "the recovery of %s", m)
	case "lost device":
		a.recoverOnLostDevice(m)
	}
}

// recoverMember repeats the recovery until the member runs in a new cluster. Only the
// offline command finishes one that was interrupted.
func (a *aftermath) recoverMember(m *machine, online bool) {
	interruptions := pick(a.dice, 0, 0, 1, 2)
	a.insist(ruleProcedure, fmt.Sprint("the recovery of ", m), func(ctx context.Context) error {
		if m.refused == nil && m.clusterID() != a.current.id {
			_, err := a.status(ctx, m)
			return err
		}
		if online && m.refused == nil {
			return errors.Join(m.recoverOnline(), errors.New("it has the old cluster ID"))
		}
		defer a.halt(m)()
		interruptions--
		if interruptions >= 0 {
			defer m.interrupt(a.dice, 100)()
		}
		_, err := m.recoverOffline()
		return errors.Join(err, errors.New("it does not run"))
	})
}

// letReturn starts the lost members again, or reconnects them.
func (a *aftermath) letReturn() {
	a.logf("the old members return")
	a.former.silent, a.backups.minority = false, nil
	a.storm(together(a.lost...))
	a.lost = nil
}

// letReturnUnseen starts the lost members, and keeps the recovered one from them until
// they have committed a write and know their addresses.
func (a *aftermath) letReturnUnseen(recovered *machine, lost []*machine) {
	a.logf("the old members return behind a partition")
	a.settle()
	defer cut(linksBetween([]*machine{recovered}, lost))()
	a.former.silent, a.backups.minority = false, nil
	together(a.lost...)()
	a.lost = nil
	for _, m := range lost {
		a.insist(ruleProcedure, fmt.Sprint("the return of ", m), func(context.Context) error {
			_, err := a.put(m, 0)
			if err == nil && !slices.ContainsFunc(m.member.node.Members(), func(o raft.Member) bool { return o.ID == m.member.id && o.Address == m.address(peerPort) }) {
				err = errors.New("its configuration has its former address")
			}
			return err
		})
	}
}

// checkSuperseded requires that old members stop writing.
func (a *aftermath) checkSuperseded(recovered *machine, old []*machine) {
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
	time.Sleep(2 * a.plan.timeout)
	a.checkRefusal(m, fmt.Sprint(recovered, " was recovered already"))
	_, _ = a.put(m, 0)
	if a.former.lastAck > since {
		a.require(ruleYields, errors.New("it has acknowledged a write"), "%s is superseded", a.former)
	}
	a.reach(stateSuperseded)
}
