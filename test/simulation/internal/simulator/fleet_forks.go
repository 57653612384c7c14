// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A fork starts old images of disks, so that one cluster ID has two histories. Packages
// consensus and workload know only one, so a fork has a run and rules of its own.
//
//	images ─► the originals write, and restart or shrink ─────────────┬─► the sides meet
//	   └─► copies start, cut off from the originals ─► they write, grow ┘
type fork struct {
	images    images
	inPlace   bool // a copy takes the address of its original, which is lost
	between   interlude
	truncates bool // the originals write far ahead and truncate their logs, so a copy needs a checkpoint

	copiesTruncate bool // so an original gets only checkpoints
	oneReturns     bool // at first only one original runs, which must be enough to end a lone copy
}

// images says whose disks are copied.
type images string

const (
	ofLoneFounder images = "the founder while it was alone"
	ofOne         images = "one member"
	ofMajority    images = "a majority"
	ofAll         images = "all members"
)

// interlude is what happens to the originals before the copies start.
type interlude string

const (
	nothingElse interlude = "keep running"
	forgetting  interlude = "restart"
	downtime    interlude = "are down"
	shrinking   interlude = "remove a member"
)

const (
	ruleReported    = "a second cluster is reported"
	ruleOverwrites  = "no applied entry is overwritten"
	ruleLeaderLacks = "a member does not follow a leader that lacks what it has applied"
	ruleSoleVoter   = "no checkpoint replaces the writes of a sole voter"
	ruleKeepsPlace  = "a copy does not take the address of a running member"
	ruleOneAdmitter = "only the cluster that has admitted a machine adds it"

	stateForkReported = "a cluster on copies of the disks is reported"
	stateForkDiverges = "a member exits instead of following old copies"
)

// forkSegment is the size of the log's segments in a fork that truncates.
const forkSegment = 4 << 10

// sideKey tells the two histories apart.
const sideKey, originalSide, copiedSide = "side", "original", "copied"

// drawFork returns the fork of a run, or nil for none. The list is not shuffled, so that
// any eighteen runs in a row have all of it.
func drawFork(round uint64, d dice) *fork {
	running, whatever := pick(d, nothingElse, forgetting), pick(d, nothingElse, forgetting, downtime, shrinking)
	forks := []*fork{
		{images: ofLoneFounder, inPlace: true, between: downtime, oneReturns: true},
		nil,
		{images: ofMajority, inPlace: true, between: pick(d, forgetting, downtime), truncates: true},
		{images: ofMajority, between: running},
		{images: ofLoneFounder, inPlace: true, between: shrinking},
		{images: ofMajority, inPlace: true, between: pick(d, forgetting, downtime), truncates: true, copiesTruncate: true},
		{images: ofMajority, inPlace: true, between: shrinking},
		nil,
		{images: pick(d, ofAll, ofAll, ofMajority), between: whatever},
		{images: ofOne, between: whatever},
		{images: ofLoneFounder, inPlace: true, between: forgetting, truncates: true},
		{images: ofLoneFounder, inPlace: true, between: downtime, oneReturns: true},
		{images: ofMajority, between: running},
		nil,
		{images: ofMajority, inPlace: true, between: pick(d, forgetting, downtime), truncates: true, copiesTruncate: true},
		{images: ofMajority, inPlace: true, between: shrinking},
		{images: pick(d, ofLoneFounder, ofMajority), inPlace: true, between: pick(d, running, running, downtime)},
		{images: pick(d, ofAll, ofAll, ofMajority), between: whatever},
	}
	f := forks[round%uint64(len(forks))]
	if f != nil && d.oneIn(2) {
		f.truncates = true
	}
	return f
}

// forking is a fork in progress.
type forking struct {
	*cluster
	*fork
	dice
	originals, copies []*machine
	removed           *machine // or nil
}

func (c *cluster) playFork() {
	c.playApplicants(newDice(c.plan.seed, 35))
	c.playRetirement(newDice(c.plan.seed, 36))
	if c.plan.fleet.keyRotation == onceFormed {
		c.playKeyRotation(newDice(c.plan.seed, 39))
	}
	if c.plan.fleet.relocates {
		c.playRelocation(newDice(c.plan.seed, 37))
	}
	c.checkLedger()
	f := &forking{cluster: c, fork: c.plan.fleet.fork, dice: newDice(c.plan.seed, 33)}
	f.logf("FORK of %s, in place: %t; the originals %s, and truncate: %t", f.images, f.inPlace, f.between, f.truncates)
	f.consensus.Abandon(c.firstCluster)
	c.firstCluster = 0
	f.originals = shuffled(f.dice, c.machines)
	sources := f.takeImages()
	f.write(f.originals, originalSide)
	if f.between == shrinking {
		f.shrink()
	}
	if f.images != ofLoneFounder {
		f.outrunCopies()
	}
	for n, m := range sources {
		if f.inPlace {
			m.holds++
			m.PowerOff()
			f.copies[n].Address, m.Address, f.originals = m.Address, f.copies[n].Address, allBut(f.originals, m)
		}
	}
	restart, late := f.restartOriginals(), nothing
	if f.images == ofLoneFounder && f.originals[0].holds == 0 { // in a term that is as new as the copy's
		f.outrunCopies()
	}
	if f.oneReturns || f.images == ofLoneFounder && f.between == nothingElse && f.oneIn(2) {
		late = each(f.originals[1:], func(m *machine) func() { return down(m, m.kill) })
	}
	heal := host.Inject(host.LinkFault{Links: linksBetween(f.originals, f.copies), Cut: true})
	f.startCopies()
	time.Sleep(f.duration(50*time.Millisecond, 2*time.Second))
	heal()
	term := f.newestTerm()
	restart()
	f.meet()
	f.checkFollowers(term)
	f.checkLoneCopy(late)
	f.checkOutcome()
	if c.chains != nil {
		serving := sides(slices.Concat(f.originals, f.copies))
		c.checkChains(slices.Concat(serving[originalSide], serving[copiedSide]))
	}
	f.rebootDiverged()
}

// takeImages makes the copies, and returns the machines that they are of.
func (f *forking) takeImages() (sources []*machine) {
	switch f.images {
	case ofLoneFounder:
		sources = f.machines[:1]
	case ofOne:
		sources = f.originals[:1]
	case ofMajority:
		sources = f.originals[:len(f.originals)/2+1]
	default:
		sources = f.originals
	}
	for _, m := range sources {
		s, image := f.newStray(m), f.fleet.loneFounder
		if f.images != ofLoneFounder {
			image = readFiles(m.path("data"))
		}
		s.writeData(image)
		s.excuse(f.mayEndCopy)
		f.copies = append(f.copies, s)
	}
	return sources
}

func (f *forking) mayEndCopy(err error) bool {
	return errors.Is(err, daemon.ErrConfig) && (f.removed != nil || !says(err, "was removed"))
}

// write marks the history of a side, and waits until its members have applied that.
func (f *forking) write(side []*machine, value string) {
	f.requireSoon(ruleRecovers, func() error {
		err := side[0].putOften(sideKey, []byte(value), 1)
		if serving := sides(side)[value]; err != nil || len(serving) < len(side) {
			return fmt.Errorf("of %v, only %v have the %s history: %v", side, serving, value, err)
		}
		return nil
	})
}

// putOften writes a key several times.
func (m *machine) putOften(key string, value []byte, times int) error {
	return m.callSocket(time.Second, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		for ; times > 0 && err == nil; times-- {
			_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: value})
		}
		return err
	})
}

// outrunCopies makes the logs of the originals begin after those of the copies will end.
func (f *forking) outrunCopies() {
	if !f.truncates {
		return
	}
	f.requireSoon(ruleRecovers, func() error { return f.originals[0].putOften("filler", make([]byte, 1<<10), 16) })
	f.write(f.originals, originalSide)
	for _, m := range f.originals {
		m.trimLog()
	}
	time.Sleep(100 * time.Millisecond)
}

// shrink removes the founder if its image is to return, or else a member that is copied last.
func (f *forking) shrink() {
	f.removed = f.originals[len(f.originals)-1]
	if f.images == ofLoneFounder {
		f.removed = f.machines[0]
	}
	f.removed.condemn()
	f.removed.beginJob(f.dice, func(j *job) {
		j.remove()
		j.awaitDismissal()
	})
	f.awaitJobs()
	f.originals, f.fleet.removals = allBut(f.originals, f.removed), nil
}

// restartOriginals makes them forget the incarnations that they knew. Where their copies
// are to run beside them, they are older than those, and hear from each other again.
func (f *forking) restartOriginals() (restart func()) {
	if f.between == nothingElse || f.between == shrinking && f.oneIn(2) {
		return nothing
	}
	restart = each(f.originals, func(m *machine) func() { return down(m, pick(f.dice, m.terminate, m.terminate, m.kill, m.PowerOff)) })
	for _, m := range f.originals {
		<-m.process.Done()
	}
	if f.inPlace && (f.between == downtime || f.between == shrinking && !f.oneIn(3)) {
		return restart
	}
	restart()
	if !f.inPlace {
		f.write(f.originals, originalSide)
		time.Sleep(2 * time.Second)
	}
	return nothing
}

// startCopies lets them write a history of their own, if they are a quorum.
func (f *forking) startCopies() {
	for _, s := range f.copies {
		s.settings["join"] = joinOf(slices.Concat(f.copies, f.originals))
		if f.images == ofLoneFounder && !f.oneIn(6) {
			delete(s.settings, "join")
		}
		s.startOnce()
	}
	if f.images == ofOne {
		return
	}
	if f.images != ofLoneFounder {
		each(f.originals, func(m *machine) func() { return m.excuse(f.mayDiverge) })
	} else {
		go f.watchSoleVoter()
	}
	f.write(f.copies, copiedSide)
	if !f.inPlace {
		f.addNewcomer()
	} else if f.copiesTruncate || f.truncates && f.images == ofMajority && f.oneIn(2) {
		f.truncateCopies()
	}
}

// truncateCopies leaves the copies nothing to send but a checkpoint.
func (f *forking) truncateCopies() {
	_ = f.copies[0].putOften("filler", make([]byte, forkSegment), 1) // only whole segments are deleted; the next write must succeed
	f.write(f.copies, copiedSide)
	for _, s := range f.copies {
		s.trimLog()
	}
	if f.copiesTruncate {
		time.Sleep(2 * time.Second) // the dials for earlier messages time out
	}
}

func (f *forking) mayDiverge(err error) bool {
	if hasDiverged(err) {
		f.reach(stateForkDiverges)
	}
	return hasDiverged(err)
}

// addNewcomer starts an empty machine whose setting join names both sides. The side that
// admits it may be out of reach for a moment afterwards.
func (f *forking) addNewcomer() {
	first, second := f.copies, f.originals
	if f.oneIn(6) {
		first, second = second, first
	}
	s := f.newStray(first[0])
	s.fleet.unarchived = true // without a log, it would take the other side's chain for its own (docs/reference/backups.md)
	s.settings["name"], s.settings["join"] = s.Name, joinOf(slices.Concat(first[:1], second[:1], first[1:], second[1:]))
	s.excuse(f.mayEndCopy)
	s.startOnce()
	over := after(f.recovery())
	if admitter := f.cluster.await(trigger{event: admits, count: 1}, over); slices.Contains(second, admitter) {
		first, second = second, first
	}
	if f.cluster.await(trigger{event: admitted, count: 1}, over) != nil && !f.oneIn(3) {
		heal := host.Inject(host.LinkFault{Links: linksBetween([]*machine{s}, first), Reset: 1})
		time.Sleep(f.duration(300*time.Millisecond, time.Second))
		heal()
	}
	for s.member == nil || !s.member.lists(s.member.id) {
		if !sleep(50*time.Millisecond, over) {
			break
		}
	}
	time.Sleep(1200 * time.Millisecond) // it calls each member that it lists once a second
	for _, m := range second {
		if s.member != nil && m.member.lists(s.member.id) {
			f.failf(ruleOneAdmitter, "%s lists %s, which %v have admitted", m, s, first)
		}
	}
}

// meet gives the originals the addresses of the copies, lets a removed member rejoin, and
// waits until all have heard of each other.
func (f *forking) meet() {
	f.logf("the sides meet")
	for _, m := range f.originals {
		m.settings["join"] = joinOf(slices.Concat(f.originals, f.copies))
		m.reload()
	}
	if m := f.removed; m != nil && m.holds == 0 {
		known := f.originals
		if f.inPlace {
			known = slices.Concat(f.originals, f.copies)
		}
		delete(m.settings, "token-file")
		m.settings["join"], m.settings["on-removal"], m.fleet.former = joinOf(known), "rejoin", m.fleet.condemned
		m.start()
	}
	for range 300 {
		time.Sleep(10 * time.Millisecond) // on the simulated clock
		if f.images == ofOne {
			f.checkAddresses()
		}
	}
}
