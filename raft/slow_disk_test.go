// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/raft/logstore"
)

// slowDisk delays writes.
type slowDisk struct {
	mu    sync.Mutex
	hang  chan struct{} // if set, writes hang until it is closed
	delay time.Duration // of every write
}

func (d *slowDisk) faults(c *Config) {
	c.faults.log = func(s logstore.Store) logstore.Store {
		return &faultyLog{Store: s, before: d.wait, after: noError}
	}
}

func (d *slowDisk) wait() error {
	d.mu.Lock()
	until, each := d.hang, d.delay
	d.mu.Unlock()
	if until != nil {
		<-until
	}
	if each > 0 {
		<-time.After(each)
	}
	return nil
}

func (d *slowDisk) set(until chan struct{}, each time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hang, d.delay = until, each
}

// newSlowDiskCluster returns a cluster and its members' disks.
func newSlowDiskCluster(t *testing.T, with ...func(*Config)) (*cluster, map[uint64]*slowDisk) {
	t.Helper()
	c, drags := newCluster(t), map[uint64]*slowDisk{}
	for id := uint64(1); id <= 3; id++ {
		drags[id] = new(slowDisk)
	}
	c.with = func(o *Config) {
		drags[o.Member].faults(o)
		for _, change := range with {
			change(o)
		}
	}
	c.startVoters()
	return c, drags
}

func TestSlowDisk_ReplacesALeaderThatHangs(t *testing.T) {
	c, drags := newSlowDiskCluster(t)
	old := c.leader()
	old.write(t, "before")
	hang := make(chan struct{})
	release := sync.OnceFunc(func() { close(hang) })
	defer release()
	drags[old.config.Member].set(hang, 0)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	outcome := make(chan error, 1)
	go func() {
		_, err := old.Propose(ctx, []byte("hangs"))
		outcome <- err
	}()
	for _, m := range c.others(old.config.Member) {
		eventually(t, func() error {
			if leader := m.Status().Leader; leader == 0 || leader == old.config.Member {
				return fmt.Errorf("its leader is %d", leader)
			}
			return nil
		})
		m.write(t, "meanwhile")
	}
	short, end := context.WithTimeout(t.Context(), 3*testElectionTimeout)
	defer end()
	if err := old.AwaitReadIndex(short); err == nil {
		t.Error("the member with the hanging disk confirmed a read")
	}
	if n := countOf(t, old.metrics.hung); n != 1 {
		t.Errorf("it was muted %v times, want once", n)
	}
	drags[old.config.Member].set(nil, 0)
	release()
	if err := receive(t, outcome); err != nil && !errors.Is(err, ErrUnknown) {
		t.Errorf("the command that hung: %v, want ErrUnknown or nothing", err)
	}
	c.agree(t, "before", "meanwhile")
	old.write(t, "after")
	c.agree(t, "after")
}

func TestSlowDisk_EvacuatesTheLeader(t *testing.T) {
	c, drags := newSlowDiskCluster(t)
	transfers := 0.0
	for range 10 { // on a busy machine another member may be elected first
		old := c.leader()
		drags[old.config.Member].set(nil, testElectionTimeout/3)
		var enough atomic.Bool
		done := make(chan struct{})
		go func() {
			defer close(done)
			for !enough.Load() {
				_, _ = old.Propose(t.Context(), []byte("load")) // only makes the disk busy
			}
		}()
		eventually(t, func() error {
			if leader := c.others(old.config.Member)[0].Status().Leader; leader == 0 || leader == old.config.Member {
				return errors.New("it leads still")
			}
			return nil
		})
		transfers = countOf(t, old.metrics.evacuated)
		enough.Store(true)
		receive(t, done)
		drags[old.config.Member].set(nil, 0)
		if transfers > 0 {
			break
		}
	}
	if transfers != 1 {
		t.Errorf("it transferred leadership %v times, want once", transfers)
	}
	c.agree(t)
}

// A transfer would not help.
func TestSlowDisk_KeepsTheLeaderWhenAllAreSlow(t *testing.T) {
	c, drags := newSlowDiskCluster(t)
	for _, d := range drags {
		d.set(nil, testElectionTimeout/4)
	}
	old := c.leader()
	eventually(t, func() error {
		old.write(t, "x")
		if !old.diskSlow() {
			return errors.New("not known to be slow yet")
		}
		return nil
	})
	old.evacuate()
	if n := countOf(t, old.metrics.evacuated); n != 0 {
		t.Errorf("it transferred leadership %v times", n)
	}
}

func TestLogWritten_TellsOfEachNextWrite(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	for range 2 {
		written := leader.LogWritten()
		if _, err := leader.Propose(timeout(t), []byte("x")); err != nil {
			t.Fatal(err)
		}
		select {
		case <-written:
		case <-timeout(t).Done():
			t.Fatal("a write was not announced")
		}
	}
}

// The followers may have fsynced an entry, and hraft count it as committed,
// before the leader has fsynced it.
func TestUnsyncedEntries_AreNotAcknowledged(t *testing.T) {
	c, drags := newSlowDiskCluster(t, steady)
	leader := c.leader()
	leader.write(t, "before")
	c.agree(t, "before")
	hang := make(chan struct{})
	drags[leader.config.Member].set(hang, 0)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	outcome := make(chan error, 1)
	go func() {
		_, err := leader.Propose(ctx, []byte("hangs"))
		outcome <- err
	}()
	index := leader.Status().Applied + 1
	eventually(t, func() error {
		if leader.raft.CommitIndex() < index {
			return errors.New("the others do not have it")
		}
		return nil
	})
	for _, m := range c.members {
		if applied := m.Status().Applied; applied >= index && m.Status().Leader == leader.config.Member {
			t.Errorf("member %d has applied entry %d", m.config.Member, applied)
		}
	}
	if len(outcome) != 0 {
		t.Errorf("it was answered: %v", <-outcome)
	}
	drags[leader.config.Member].set(nil, 0)
	close(hang)
	if err := receive(t, outcome); err != nil && !errors.Is(err, ErrUnknown) {
		t.Errorf("the command that hung: %v, want ErrUnknown or nothing", err)
	}
	c.agree(t, "before", "hangs")
}
