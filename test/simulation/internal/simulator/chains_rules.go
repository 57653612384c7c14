// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// restored is the state of a replay, or of a member.
type restored struct {
	workload.Snapshot
	kvs []*mvccpb.KeyValue
}

// readState has the keys of a revision, or of the newest for zero. The rest is always the newest.
func readState(m *state.Machine, revision int64) (r restored, err error) {
	found, err := m.Store().Range(kv.Range{Key: []byte{0}, End: []byte{0}}, kv.ReadOptions{Revision: revision})
	for _, record := range found.Records {
		r.kvs = append(r.kvs, new(mvccpb.KeyValue))
		err = errors.Join(err, proto.Unmarshal(record, r.kvs[len(r.kvs)-1]))
	}
	r.Revision, r.Keys, r.AuthRevision = found.Revision, workload.HashKeys(r.kvs), m.Rules().Revision
	for _, l := range m.Leases().All() {
		r.Leases = append(r.Leases, l.ID)
	}
	slices.Sort(r.Leases)
	return r, err
}

func (s *chains) identities() []age.Identity {
	if s.identity == nil {
		return nil
	}
	return []age.Identity{s.identity}
}

// openChains lists the chains of a cluster in a target, or all for zero.
func openChains(target string, cluster uint64, identities []age.Identity) []daemon.ProbedChain {
	all, err := daemon.ProbeChains(context.Background(), target, cluster, filepath.Join(host.Root, "replay"), identities)
	must(err)
	return all
}

// chainEnds returns the last revision of each chain of a cluster, by its target and name.
func chainEnds(cluster uint64) map[string]int64 {
	ends := map[string]int64{}
	targets, _ := filepath.Glob(chainServer + "*/*") // also while it is away; the pattern is valid
	for _, target := range targets {
		for _, c := range openChains(target, cluster, nil) {
			ends[filepath.Join(filepath.Base(target), c.Name)] = c.End
		}
	}
	return ends
}

// awaitChains waits until the targets have all that some healthy members have.
func (c *cluster) awaitChains(healthy []*machine) {
	s := c.chains
	defer func(flaky bool) { s.flaky = flaky }(s.flaky)
	s.flaky = false
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+host.Now()) // the backoff may be as long as the failures before it
	defer cancel()
	done := map[string]bool{} // by target and keys
	for _, m := range healthy {
		r := m.running()
		if r == nil {
			continue
		}
		want, err := readState(r.state, 0)
		if key := fmt.Sprint(m.chainTarget(), want.Keys); err == nil && !done[key] {
			done[key] = true
			err = eventually(ctx, time.Minute, func(context.Context) error { return m.findArchived(want) })
		}
		if err != nil {
			c.fail(ruleArchived, err.Error())
		}
	}
}

// checkChains takes the server away for good, so that nothing changes, and checks every chain.
func (c *cluster) checkChains(healthy []*machine) {
	if c.chains == nil {
		return
	}
	c.awaitChains(healthy)
	c.chains.unmount()
	targets, _ := filepath.Glob(chainServer + "-away/*") // the pattern is valid
	for _, target := range targets {
		for _, each := range openChains(target, 0, c.chains.identities()) {
			if err := c.checkChain(each); err != nil {
				c.failf(ruleChain, "%v in %s: %v", each.Name, filepath.Base(target), err)
			}
		}
	}
}

// findArchived returns an error unless a chain in the member's target restores its keys.
func (m *machine) findArchived(want restored) error {
	err := fmt.Errorf("no chain of %s has revision %d", m, want.Revision)
	if m.cluster.chains.outages > 0 {
		return err
	}
	for _, each := range openChains(filepath.Join(chainServer, m.chainTarget()), m.clusterID(), m.cluster.chains.identities()) {
		if n := len(each.Ranges); n == 0 || each.Ranges[n-1].LastRevision < want.Revision {
			continue
		}
		failure := each.Replay(context.Background(), 0, time.Time{}, func(replayed *state.Machine) error {
			got, err := readState(replayed, max(want.Revision, replayed.OldestRevision()))
			if err == nil && got.Keys != want.Keys && replayed.OldestRevision() <= want.Revision {
				err = errors.New("it has other keys")
			}
			return err
		})
		if failure == nil {
			return nil
		}
		err = fmt.Errorf("%w; %v: %w", err, each.Name, failure)
	}
	return err
}

// checkChain verifies a chain, and restores the latest moment, a time and two revisions.
func (c *cluster) checkChain(each daemon.ProbedChain) error {
	s, ranges := c.chains, each.Ranges
	for _, r := range ranges {
		c.logf("%v has %+v", each.Name, r)
	}
	if each.Number > 1 {
		c.reach(stateChainForked)
		if !c.consensus.Abandoned(each.Cluster) {
			c.failf(ruleOneChain, "%v exists", each.Name)
		}
	}
	if len(ranges) == 0 { // its first base was interrupted
		return nil
	} else if len(ranges) > 1 {
		c.reach(stateChainGap)
	}
	if replayed, err := each.Verify(context.Background()); err != nil || !replayed {
		return fmt.Errorf("verify has replayed: %t: %v", replayed, err)
	}
	last := ranges[len(ranges)-1]
	when := last.FirstTime.Add(time.Duration(s.Float64() * float64(max(0, last.LastTime.Sub(last.FirstTime)))))
	type moment struct {
		Revision int64
		Time     time.Time
	}
	moments := []moment{{}, {Time: when}}
	for range 2 {
		r := pick(s.dice, ranges...)
		moments = append(moments, moment{Revision: r.FirstRevision + s.Int64N(r.LastRevision-r.FirstRevision+1)})
	}
	var all []restored
	var recorded int64 // the revision at that time, by the leaders' records; zero: they are compacted
	for _, at := range moments {
		var got restored
		err := each.Replay(context.Background(), at.Revision, at.Time, func(m *state.Machine) (err error) {
			if revision, known, _ := m.RevisionAt(when); known && all == nil {
				recorded = revision
			}
			timed, _ := m.LastTimed() // readState fails, too
			if made, _ := m.Origins(when).Of(timed); !at.Time.IsZero() && made.Time.After(when) && host.ClocksAreTrue() {
				return fmt.Errorf("it has revision %d of %v", timed, made.Time)
			}
			got, err = readState(m, 0)
			return err
		})
		modelled := each.Cluster == c.firstCluster && got.Revision <= c.workload.Revision()
		switch {
		case says(err, " in one step"): // at a second site
			continue
		case err != nil:
		case at.Revision != 0 && got.Revision != at.Revision, all == nil && got.Revision < last.LastRevision:
			err = fmt.Errorf("it gives revision %d of %v", got.Revision, ranges)
		case at.Time.IsZero() || recorded == 0 || !host.ClocksAreTrue():
		case got.Revision < recorded, got.Revision > recorded && modelled && c.workload.MadeAt(got.Revision) > host.Now()-time.Since(when):
			err = fmt.Errorf("it gives revision %d, and the leaders have recorded %d", got.Revision, recorded)
		}
		if err == nil && modelled && (c.witness == nil || got.Revision < c.workload.Revision()) { // disasters begin with changes of leases
			_, _, err = c.workload.Locate(got.Snapshot)
		}
		if err != nil {
			return fmt.Errorf("the replay to %v: %w", at, err)
		}
		all = append(all, got)
	}
	return c.witness.explainAll(all, each.Cluster)
}

// explainAll returns nil if a single history of a cluster has all the states.
func (w *witness) explainAll(states []restored, cluster uint64) (err error) {
	if w == nil {
		return nil
	}
	for _, h := range w.histories {
		if h.id != cluster {
			continue
		}
		err = nil
		for _, s := range states {
			err = errors.Join(err, w.compare(s.kvs, h, witnessPrefix, 0, s.Revision))
		}
		if err == nil {
			break
		}
	}
	return err
}
