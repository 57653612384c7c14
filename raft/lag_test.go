// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func awaitLagging(t *testing.T, leader *member, want ...uint64) {
	t.Helper()
	eventually(t, func() error {
		var got []uint64
		lags, known := leader.Lagging()
		for _, l := range lags {
			got = append(got, l.Member)
		}
		if !known || !slices.Equal(got, want) {
			return fmt.Errorf("members %v lag, want %v", got, want)
		}
		return nil
	})
}

// withLearner returns a leader that needs nobody, and its learner.
func withLearner(t *testing.T, c *cluster) (leader, learner *member) {
	leader, learner = c.start(1), c.join(2)
	leader.write(t, "first")
	c.agree(t, "first")
	return leader, learner
}

func TestLagging_NamesMembersThatCannotCommit(t *testing.T) {
	var gate sync.RWMutex
	c := newCluster(t)
	leader := c.start(1)
	c.start(2, entriesWaitFor(&gate))
	if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	awaitLagging(t, leader)

	gate.Lock() // it responds, but takes no entries
	unlock := sync.OnceFunc(gate.Unlock)
	defer unlock()
	leader.write(t, "x")
	awaitLagging(t, leader, 2)
	unlock()
	awaitLagging(t, leader)

	c.kill(2) // it has every entry
	awaitLagging(t, leader, 2)
}

// A full member must learn that the quorum needs it.
func TestLagging_NamesAVoterForWhichCommitsWait(t *testing.T) {
	var gate sync.RWMutex
	c := newCluster(t)
	c.with = func(o *Config) { o.ElectionTimeout = 4 * testElectionTimeout }
	leader := c.start(1)
	c.start(2, entriesWaitFor(&gate))
	if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	c.promote(2)
	awaitLagging(t, leader)
	var proposal sync.WaitGroup
	defer proposal.Wait()
	gate.Lock()
	defer gate.Unlock()
	proposal.Go(func() { _, _ = leader.Propose(timeout(t), []byte("x")) }) // its outcome does not matter
	awaitLagging(t, leader, 2)
}

// Every member would seem to lag, and a cluster with one full disk would refuse writes.
func TestLagging_IsUnknownToANewLeader(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) { o.ElectionTimeout = time.Hour }
	leader := c.start(1)
	leader.write(t, "x")
	if lags, known := leader.Lagging(); known {
		t.Errorf("it reports %v", lags)
	}
}

func TestEvacuation_SkipsAVoterThatLags(t *testing.T) {
	c, drags := newSlowDiskCluster(t, func(o *Config) { o.ElectionTimeout = 4 * testElectionTimeout })
	leader := c.leader()
	full := c.others(leader.config.Member)[0]
	for range 16 { // until it knows its latency
		leader.write(t, fmt.Sprint(leader.Status().Last))
		full.sync(t)
	}
	for id, d := range drags {
		if id != full.config.Member {
			d.set(nil, testElectionTimeout/2)
		}
	}
	full.SetSpace(Space{Measured: true, Margin: 1, Dispensable: true}) // its disk is the fastest
	for range 8 {
		leader.write(t, fmt.Sprint(leader.Status().Last))
	}
	awaitLagging(t, leader, full.config.Member)
	leader.evacuate()
	if n := countOf(t, leader.metrics.evacuated); n != 0 {
		t.Errorf("it offered leadership %v times", n)
	}
}

// The entry takes more than twice the timeout of a message.
func TestProgress_KeepsASlowMessageFromTimingOut(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) { o.ElectionTimeout = 50 * time.Millisecond }
	c.slots = time.Tick(20 * time.Millisecond)
	leader, _ := withLearner(t, c)
	large := strings.Repeat("x", 64*slotBytes)
	leader.write(t, large)
	eventually(t, func() error {
		if len(c.members[2].state.commands()) < 2 {
			return errors.New("the entry has not arrived")
		}
		return nil
	})
}

const testUnappliedBytes = 2 * entryBytes

// checkUnapplied waits until the leader has noticed that a blocked member takes nothing more.
func checkUnapplied(t *testing.T, leader, m *member) {
	t.Helper()
	leader.write(t, "last")
	eventually(t, func() error {
		if lags, _ := leader.Lagging(); len(lags) == 0 && m.Status().Commit < leader.Status().Commit || m.Status().Commit == 0 {
			return errors.New("the member still takes entries")
		}
		return nil
	})
	// Two steps, each rounded up by two entries, and one message.
	if s := m.Status(); s.Commit > s.Applied+16 {
		t.Errorf("entries %d to %d wait to be applied", s.Applied+1, s.Commit)
	}
}

func TestBackpressure_BoundsUnappliedEntries(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) { o.UnappliedBytes = testUnappliedBytes }
	leader, m := withLearner(t, c)
	_, release := m.state.block()
	release = sync.OnceFunc(release)
	defer release()
	for range 30 {
		grow(t, leader, 1)
	}
	checkUnapplied(t, leader, m)
	if s := m.Status(); s.Last > s.Applied+20 {
		t.Errorf("the log has run ahead to entry %d, with entry %d applied", s.Last, s.Applied)
	}
	release()
	c.agree(t, "last")
}

func TestBackpressure_BoundsTheReplay(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) { o.UnappliedBytes = testUnappliedBytes }
	leader, _ := withLearner(t, c)
	grow(t, leader, 30)
	c.agree(t)
	c.kill(2) // its machine has persisted nothing
	c.isolate(2, []uint64{1}, true)
	m := c.start(2)
	entered, release := m.state.block()
	release = sync.OnceFunc(release)
	defer release()
	c.isolate(2, []uint64{1}, false)
	<-entered
	checkUnapplied(t, leader, m)
	release()
	c.agree(t, "last")
}

func TestCheckpoint_YieldsToTheReserve(t *testing.T) {
	for name, pin := range map[string]func(*testing.T, *member) int64{
		"log":   func(t *testing.T, leader *member) int64 { grow(t, leader, 8); return 0 },
		"files": func(t *testing.T, leader *member) int64 { leader.write(t, "delete"); return 8 * entryBytes },
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.with = func(o *Config) { smallLog(o); o.SnapshotBytes, o.TrailingBytes = 1<<30, entryBytes }
			c.slots = time.Tick(500 * time.Millisecond) // the checkpoint never arrives
			leader := c.start(1)
			grow(t, leader, 12)
			leader.snapshots.takeSnapshot()
			c.join(2)
			var first uint64
			awaitNewer := func() {
				t.Helper()
				eventually(t, func() error {
					open := leader.snapshots.backlogs.oldestOpen()
					if open <= first || c.members[2].Status().CheckpointBytes == 0 {
						return fmt.Errorf("the open checkpoint is at entry %d", open)
					}
					first = open
					return nil
				})
			}
			awaitNewer()
			leader.SetSpace(Space{Measured: true, Spare: -1, Room: 1 << 30, Pinned: pin(t, leader)})
			awaitNewer()
		})
	}
}

// A newer checkpoint would pin these entries too, and the quorum may need its receiver.
func TestCheckpoint_DoesNotYieldForUnappliedEntries(t *testing.T) {
	m := open(t, t.TempDir(), func(c *Config) { c.ElectionTimeout = 10 * time.Millisecond })
	m.write(t, "x")
	index := m.Status().Applied
	entered, release := m.state.block()
	var proposal sync.WaitGroup
	defer proposal.Wait()
	defer release()
	proposal.Go(func() { _, _ = m.Propose(timeout(t), make([]byte, 8*entryBytes)) }) // its outcome does not matter
	<-entered
	m.SetSpace(Space{Measured: true, Spare: -1, Room: 1 << 30})
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := m.snapshots.watchCheckpoint(ctx, new(leadership), index); err != nil {
			t.Error(err)
		}
	})
}
