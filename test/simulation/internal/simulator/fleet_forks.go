// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A fork starts old images of disks, so that one cluster ID has two histories. Packages
// consensus and workload know only one, so a fork has a run and rules of its own.
//
//	images ─► the originals write, and restart or shrink ─────────────┬─► the sides meet
//	   └─► copies start, cut off from the originals ─► they write, grow ┘
type fork struct {
	images  images
	inPlace bool // a copy takes the address of its original, which is lost
	between interlude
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
	shrinking   interlude = "remove a member"
)

const (
	ruleReported    = "a second cluster is reported"
	ruleOverwrites  = "no applied entry is overwritten"
	ruleKeepsPlace  = "a copy does not take the address of a running member"
	ruleOneAdmitter = "only the cluster that has admitted a machine adds it"

	stateForkReported = "a cluster on copies of the disks is reported"
	stateForkDiverges = "a member exits instead of following old copies"
)

// sideKey tells the two histories apart.
const sideKey, originalSide, copiedSide = "side", "original", "copied"

func allForks() (all []*fork) {
	for _, between := range []interlude{nothingElse, forgetting, shrinking} {
		cheapest := &fork{ofLoneFounder, true, between}
		all = append(all, cheapest, cheapest, &fork{ofMajority, true, between},
			&fork{ofOne, false, between}, &fork{ofMajority, false, between}, &fork{ofAll, false, between})
	}
	return all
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
	f := &forking{cluster: c, fork: c.plan.fleet.fork, dice: newDice(c.plan.seed, 33)}
	f.logf("FORK of %s, in place: %t; the originals %s", f.images, f.inPlace, f.between)
	f.consensus.Abandon(c.firstCluster)
	c.firstCluster = 0
	f.originals = shuffled(f.dice, c.machines)
	sources := f.takeImages()
	f.write(f.originals, originalSide)
	if f.between == shrinking {
		f.shrink()
	}
	if f.oneIn(2) { // a copy then needs a checkpoint
		for _, m := range f.originals {
			m.process.Go(func() { m.member.node.TrimLog(0) })
		}
		time.Sleep(100 * time.Millisecond)
	}
	for n, m := range sources {
		if f.inPlace {
			m.holds++
			m.PowerOff()
			f.copies[n].Address, m.Address, f.originals = m.Address, f.copies[n].Address, allBut(f.originals, m)
		}
	}
	restart, late := f.restartOriginals(), nothing
	if f.images == ofLoneFounder && f.removed == nil && f.oneIn(2) { // one member must be enough to end it
		late = each(f.originals[1:], func(m *machine) func() { return down(m, m.kill) })
	}
	heal := host.Inject(host.LinkFault{Links: linksBetween(f.originals, f.copies), Cut: true})
	f.startCopies()
	time.Sleep(f.duration(50*time.Millisecond, 2*time.Second))
	heal()
	restart()
	f.meet()
	f.checkLoneCopy(late)
	f.checkOutcome()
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
	f.await(ruleRecovers, func() error {
		err := side[0].callSocket(time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
			_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(sideKey), Value: []byte(value)})
			return err
		})
		if serving := sides(side)[value]; err != nil || len(serving) < len(side) {
			return fmt.Errorf("of %v, only %v have the %s history: %v", side, serving, value, err)
		}
		return nil
	})
}

// shrink removes the founder if its image is to return, or else a member that is copied last.
func (f *forking) shrink() {
	if f.removed = f.originals[len(f.originals)-1]; f.images == ofLoneFounder {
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
	if f.inPlace && !f.oneIn(3) {
		return restart
	}
	if restart(); !f.inPlace {
		f.write(f.originals, originalSide)
		time.Sleep(2 * time.Second)
	}
	return nothing
}

// startCopies lets them write a history of their own, if they are a quorum.
func (f *forking) startCopies() {
	for _, s := range f.copies {
		if s.settings["join"] = joinOf(slices.Concat(f.copies, f.originals)); f.images == ofLoneFounder && !f.oneIn(6) {
			delete(s.settings, "join")
		}
		s.startOnce()
	}
	if f.images == ofOne {
		return
	}
	if f.images != ofLoneFounder {
		each(f.originals, func(m *machine) func() { return m.excuse(f.mayDiverge) })
	}
	f.write(f.copies, copiedSide)
	if !f.inPlace {
		f.addNewcomer()
	}
}

func (f *forking) mayDiverge(err error) bool {
	if errors.Is(err, raft.ErrDiverged) {
		f.reach(stateForkDiverges)
	}
	return errors.Is(err, raft.ErrDiverged)
}

// addNewcomer starts an empty machine whose setting join names both sides. The side that
// admits it may be out of reach for a moment afterwards.
func (f *forking) addNewcomer() {
	first, second := f.copies, f.originals
	if f.oneIn(6) {
		first, second = second, first
	}
	s := f.newStray(first[0])
	s.settings["name"], s.settings["join"] = s.Name, joinOf(slices.Concat(first[:1], second[:1], first[1:], second[1:]))
	s.excuse(f.mayEndCopy)
	s.startOnce()
	over := make(chan struct{})
	time.AfterFunc(f.recovery(), func() { close(over) })
	if admitter := f.cluster.await(trigger{event: admits, count: 1}, over); slices.Contains(second, admitter) {
		first, second = second, first
	}
	if f.cluster.await(trigger{event: admitted, count: 1}, over) != nil && !f.oneIn(3) {
		heal := host.Inject(host.LinkFault{Links: linksBetween([]*machine{s}, first), Reset: 1})
		time.Sleep(f.duration(300*time.Millisecond, time.Second))
		heal()
	}
	time.Sleep(time.Second)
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
		if time.Sleep(10 * time.Millisecond); f.images == ofOne {
			f.checkAddresses()
		}
	}
}

// checkAddresses requires that the originals do not take the copy for one of them.
func (f *forking) checkAddresses() {
	for _, m := range f.originals {
		for _, listed := range m.member.node.Members() {
			if listed.Address == f.copies[0].address(peerPort) {
				f.failf(ruleKeepsPlace, "%s has member %x at %s", m, listed.ID, listed.Address)
			}
		}
	}
}

// checkLoneCopy requires that a single copy exits, and that the originals go on once all
// have returned.
func (f *forking) checkLoneCopy(returnLate func()) {
	if len(f.copies) > 1 {
		return
	}
	if f.images == ofOne || f.removed == nil { // nobody calls a removed founder
		f.await(ruleOutdated, func() error {
			if s := f.copies[0]; s.refused == nil {
				return fmt.Errorf("%s runs on an old image", s)
			}
			return nil
		})
	}
	returnLate()
	f.write(f.originals, originalSide)
}

// checkOutcome requires that two histories are not both served in silence, and that none
// has lost its last copy to a rejoin.
func (f *forking) checkOutcome() {
	all := slices.Concat(f.originals, f.copies)
	f.await(ruleReported, func() error {
		serving := sides(all)
		if len(serving) < 2 {
			return nil
		}
		if !slices.ContainsFunc(all, (*machine).reportsOtherCluster) {
			return fmt.Errorf("two clusters serve without a fault: %v", serving)
		}
		f.reach(stateForkReported)
		return nil
	})
	if m := f.removed; m != nil && !m.holdsData(m.fleet.condemned) && sides([]*machine{m})[copiedSide] != nil {
		f.failf(ruleKept, "%s has deleted the data of member %x, and its cluster has another history", m, m.fleet.condemned)
	}
}

// await requires that a check soon succeeds.
func (f *forking) await(rule string, check func() error) {
	ctx, cancel := context.WithTimeout(context.Background(), f.recovery()+15*time.Second)
	defer cancel()
	if err := eventually(ctx, time.Minute, func(context.Context) error { return check() }); err != nil {
		f.fail(rule, err.Error())
	}
}

// sides returns the machines that serve linearizable reads, by their history.
func sides(machines []*machine) map[string][]*machine {
	serving := map[string][]*machine{}
	for _, m := range machines {
		_ = m.callSocket(200*time.Millisecond, func(ctx context.Context, conn *grpc.ClientConn) error { // it need not serve
			r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(sideKey)})
			for _, kv := range r.GetKvs() {
				serving[string(kv.Value)] = append(serving[string(kv.Value)], m)
			}
			return err
		})
	}
	return serving
}

func (m *machine) reportsOtherCluster() bool {
	var s *admin.StatusResponse
	err := m.callSocket(time.Second, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		s, err = admin.NewAdminClient(conn).Status(ctx, new(admin.StatusRequest))
		return err
	})
	return err == nil && len(s.OtherClusters) > 0
}

// watchOverwrites checks the one rule of the log that holds with two histories.
func (m *member) watchOverwrites(c *raft.Config) {
	if wrap := c.WrapStores; m.machine.cluster.plan.fleet.fork != nil {
		c.WrapStores = func(log logstore.Store, stable logstore.StableStore) (logstore.Store, logstore.StableStore) {
			return wrap(forkedLog{log, m}, stable)
		}
	}
}

type forkedLog struct {
	logstore.Store
	member *member
}

func (s forkedLog) StoreLogs(logs []*hraft.Log) error {
	if m, applied := s.member.machine, s.member.state.AppliedIndex(); logs[0].Index <= applied {
		host.Outside(func() {
			m.cluster.failf(ruleOverwrites, "%s stores entry %d, and has applied entry %d", m, logs[0].Index, applied)
		})
	}
	return s.Store.StoreLogs(logs)
}
