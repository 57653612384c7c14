// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestReplay_LastsUntilTheLostEntriesAreApplied(t *testing.T) {
	c, lines := lostMajority(t, func(*Config) {}) // no machine has persisted anything
	for range 2 {                                 // a clean stop does not end the replay
		if m := c.start(3); !m.Status().Replaying {
			t.Fatalf("the member has %d of %d commands and is not replaying", len(m.state.commands()), len(lines))
		}
		c.kill(3)
	}
	m := c.start(3)
	c.start(2)
	eventually(t, func() error {
		if m.Status().Replaying {
			return ErrNoLeader
		}
		return nil
	})
	if got := m.state.commands(); !slices.Equal(got, lines) {
		t.Errorf("the replay ended with %d of %d commands", len(got), len(lines))
	}
}

func TestReplay_IsNotNeededAfterACleanStop(t *testing.T) {
	c, _ := uncommittedTail(t, logstore.WAL)
	for range 2 {
		if c.start(3).Status().Replaying {
			t.Fatal("the member has all that it served, and is replaying")
		}
		if _, err := os.Stat(filepath.Join(c.dir, address(3), "raft", stoppedFile)); err == nil {
			t.Fatal("a crash would now count as a clean stop")
		}
		c.kill(3)
	}
}

// The store is flushed after raft has stopped, and that may fail.
func TestReplay_IsNeededIfTheMachineLostEntriesAfterACleanStop(t *testing.T) {
	c, _ := uncommittedTail(t, logstore.WAL)
	if err := os.Remove(machinePath(filepath.Join(c.dir, address(3)))); err != nil {
		t.Fatal(err)
	}
	if !c.start(3).Status().Replaying {
		t.Error("the member is not replaying")
	}
}

func TestReplay_EndsWithAReadIndexIfTheLogWasTruncated(t *testing.T) {
	c := threeVoters(t)
	m := c.members[3]
	m.replay.replayTo.Store(m.Status().Last + 1000)
	if !m.Status().Replaying {
		t.Fatal("the member is not replaying")
	}
	m.sync(t)
	if m.Status().Replaying {
		t.Error("the member is replaying after a read index")
	}
}

func TestReplay_LastsUntilAJoinerHasCaughtUp(t *testing.T) {
	c := threeVoters(t)
	var admitted atomic.Bool
	c.kill(3)
	m := c.start(3, func(config *Config) { config.CaughtUp = admitted.Load })
	if s := m.Status(); !s.CatchingUp || !s.Replaying {
		t.Errorf("before its admission is applied: %+v", s)
	}
	admitted.Store(true)
	if s := m.Status(); s.CatchingUp {
		t.Errorf("after its admission is applied: %+v", s)
	}
	admitted.Store(false)
	m.sync(t)
	if s := m.Status(); s.CatchingUp || s.Replaying {
		t.Errorf("after a read index: %+v", s)
	}
}
