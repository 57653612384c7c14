// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// watchSoleVoter requires that the copy of the lone founder installs no checkpoint.
func (f *forking) watchSoleVoter() {
	for {
		if m := f.cluster.await(trigger{event: installed, count: 1}, nil); m == f.copies[0] {
			f.failf(ruleSoleVoter, "%s has installed one of the other history", m)
		}
	}
}

// rebootDiverged starts each machine again whose member has exited because it has diverged.
func (f *forking) rebootDiverged() {
	for _, m := range f.originals {
		if hasDiverged(m.refused) {
			m.PowerOff()
			f.checkStaysDown(m)
		}
	}
}

// newestTerm returns a term after which no original has applied anything yet.
func (f *forking) newestTerm() (term uint64) {
	for _, m := range f.originals {
		term = max(term, m.member.node.Status().Term)
	}
	return term
}

// checkFollowers requires that no original keeps following a copy with a shorter log than
// its own state. Up to the given term, the sides may have entries that look alike.
func (f *forking) checkFollowers(term uint64) {
	if !f.inPlace { // a member ID and a term may name a leader on either side
		return
	}
	f.requireSoon(ruleLeaderLacks, func() error {
		for _, m := range f.originals {
			for _, s := range f.copies {
				if m.running() == nil || s.running() == nil || s.member.leads <= term {
					continue
				}
				own, last := m.member.node.Status(), s.member.node.Status().Last
				if applied := m.member.state.AppliedIndex(); own.Term == s.member.leads && own.Leader == s.member.id && applied > last {
					return fmt.Errorf("%s has applied entry %d, and follows %s, whose log ends with entry %d", m, applied, s, last)
				}
			}
		}
		return nil
	})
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
		f.requireSoon(ruleOutdated, func() error {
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
	f.requireSoon(ruleReported, func() error {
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

func (m *machine) reportsOtherCluster() bool { return len(m.otherClusters()) > 0 }

// otherClusters returns those in the member's status, or nil if it does not respond.
func (m *machine) otherClusters() []*admin.OtherCluster {
	var s *admin.StatusResponse
	_ = m.callSocket(time.Second, func(ctx context.Context, conn *grpc.ClientConn) (err error) { // it need not respond
		s, err = admin.NewAdminClient(conn).Status(ctx, new(admin.StatusRequest))
		return err
	})
	return s.GetOtherClusters()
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
