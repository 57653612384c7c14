// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestStatus_OfASoleVoter(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	m.write(t, "x")
	s := m.Status()
	if s.Member != 7 || s.Leader != 7 || s.Learner || s.Term < 2 {
		t.Errorf("status %+v", s)
	}
	if s.First != 1 || s.Applied != s.Last || s.Commit != s.Last || s.Last < 4 {
		t.Errorf("indexes %+v: want everything in the log committed and applied", s)
	}
}

// committingLog counts the reads that would wait while bolt fsyncs a commit.
type committingLog struct {
	logstore.Store
	reads *atomic.Int32
}

func (l committingLog) FirstIndex() (uint64, error) {
	l.reads.Add(1)
	return l.Store.FirstIndex()
}

func (l committingLog) LastIndex() (uint64, error) {
	l.reads.Add(1)
	return l.Store.LastIndex()
}

func TestStatus_DoesNotWaitForTheLogStore(t *testing.T) {
	var reads atomic.Int32
	m := open(t, t.TempDir(), func(c *Config) {
		c.faults.log = func(s logstore.Store) logstore.Store { return committingLog{s, &reads} }
	})
	m.write(t, "x")
	before := reads.Load()
	if s := m.Status(); s.First != 1 || reads.Load() != before {
		t.Errorf("status %+v after %d reads of the store", s, reads.Load()-before)
	}
}

func TestStatus_FirstFollowsTheLog(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c := newCluster(t)
			c.with = func(o *Config) { smallLog(o); o.LogStore = kind }
			c.start(1)
			truncateLog(t, c.members[1], 1)
			c.join(2) // a checkpoint empties its log
			c.members[1].write(t, "after the checkpoint")
			c.agree(t)
			c.kill(1)
			c.start(1)
			for id, m := range c.members {
				eventually(t, func() error {
					if stored, err := m.store.Log.FirstIndex(); err != nil || stored == 0 || m.Status().First != stored {
						return fmt.Errorf("member %d reports %d, and its log begins at %d: %v", id, m.Status().First, stored, err)
					}
					return nil
				})
			}
		})
	}
}

// Reads see a checkpoint's state before hraft has its configuration.
func TestMembers_ChangeWithTheStateOfACheckpoint(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	one := c.start(1)
	c.join(3)
	c.join(2).sync(t)
	c.kill(2)
	c.kill(3)
	if err := one.Remove(timeout(t), 3); err != nil {
		t.Fatal(err)
	}
	truncateLog(t, one, one.Status().Last)
	c.isolate(2, c.ids(), true)
	two := c.start(2)
	lists := func(id uint64) bool {
		return slices.ContainsFunc(two.Members(), func(m Member) bool { return m.ID == id })
	}
	if !lists(3) {
		t.Fatal("it knows of the removal before the checkpoint")
	}
	stale := make(chan bool, 1)
	two.state.mu.Lock()
	two.state.onInstalled = sync.OnceFunc(func() { stale <- lists(3) })
	two.state.mu.Unlock()
	c.isolate(2, c.ids(), false)
	c.agree(t)
	if two.installedTimes() == 0 {
		t.Fatal("it caught up without a checkpoint")
	}
	if receive(t, stale) {
		t.Error("a member that was removed before the checkpoint is listed after its installation")
	}
	c.join(4)
	two.sync(t)
	if !lists(4) {
		t.Errorf("a member that was added after the checkpoint is missing in %v", two.Members())
	}
}

// A reader that sees a checkpoint's state must also see its members.
func TestMembers_AreThoseOfTheVisibleState(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		m := l.members[2]
		m.state.mu.Lock()
		m.state.onWrite = func() error {
			if m.state.AppliedIndex() == 10 && len(m.Members()) != 1 {
				t.Errorf("the state is that of the checkpoint, and the members are %v", m.Members())
			}
			return nil
		}
		m.state.mu.Unlock()
		l.mustInstall(10)
		m.state.mu.Lock()
		m.state.onWrite = nil
		m.state.mu.Unlock()
	})
}
