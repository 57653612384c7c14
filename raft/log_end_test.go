// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func TestLogEnd_TermCountsBeforeIndex(t *testing.T) {
	ordered := []LogEnd{{}, {Term: 2, Index: 5}, {Term: 2, Index: 900}, {Term: 3, Index: 6}}
	for i, newer := range ordered[1:] {
		if older := ordered[i]; newer.Compare(older) <= 0 || older.Compare(newer) >= 0 || newer.Compare(newer) != 0 {
			t.Errorf("%+v is not newer than %+v", newer, older)
		}
	}
}

func TestLogEnd_IsTheSameRunningStoppedAndRecovered(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c, _ := uncommittedTail(t, kind)
			m := c.start(3)
			running, err := m.LogEnd()
			if s := m.Status(); err != nil || running != (LogEnd{Term: s.Term, Index: s.Last}) {
				t.Fatalf("%+v, %v; the status is %+v", running, err, s)
			}
			c.kill(3)
			o := config(filepath.Join(c.dir, address(3)))
			o.LogStore = kind
			if stopped, err := ReadLogEnd(o); err != nil || stopped != running {
				t.Errorf("stopped: %+v, %v, want %+v", stopped, err, running)
			}
			r, err := c.recover(func(*Config) {}, nil)
			if err != nil || (LogEnd{Term: r.LastTerm, Index: r.Last}) != running {
				t.Fatalf("recovery %+v, %v, want %+v", r, err, running)
			}
			if end, err := ReadLogEnd(o); err != nil || end.Index != r.Index {
				t.Errorf("with an empty log: %+v, %v, want index %d", end, err, r.Index)
			}
		})
	}
}

// An operator compares stopped members by ReadLogEnd, and recovers the newest one.
func TestReadLogEnd_IncludesAnInterruptedInstallation(t *testing.T) {
	for _, stale := range []uint64{6, 20} { // the replaced log is shorter, or longer, than the checkpoint
		for writes := range 12 {
			t.Run(fmt.Sprintf("log of %d, crash at write %d", stale, writes), func(t *testing.T) {
				withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
					l.mustSend(0, stale, 3)
					l.overwrite(5)
					crashInInstallation(l, 10, writes)
					o := config(filepath.Join(l.dir, address(2)))
					o.Member = 2
					l.with(&o)
					stopped, err := ReadLogEnd(o)
					if err != nil {
						if !strings.Contains(err.Error(), "start it") || !exists(filepath.Join(o.Dir, installingFile)) {
							t.Error(err)
						}
						return
					}
					if running, err := l.start(2).LogEnd(); err != nil || stopped != running {
						t.Errorf("the log ends at %+v before the start, and at %+v after it: %v", stopped, running, err)
					}
				})
			})
		}
	}
}

// crashInInstallation stops the follower after so many writes of an installation.
func crashInInstallation(l *scriptedLeader, index uint64, writes int) {
	l.kill(2)
	p := &crasher{writes: 1 << 20}
	m := l.start(2, p.faults)
	l.mustSend(0, 0, 0) // hraft panics if it cannot save a new term
	m.state.mu.Lock()
	m.state.onWrite = p.write
	m.state.mu.Unlock()
	p.mu.Lock()
	p.writes = writes
	p.mu.Unlock()
	_ = l.install(index) // it may crash
	p.crash()
	l.kill(2)
}

// hraft clears the replaced log only after the installation has woken the readers.
func TestLogEnd_IsNotOlderThanAnInstalledCheckpoint(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		m := holdBeforeTheLogIsCleared(t, l)
		if end, err := m.LogEnd(); err != nil || end != (LogEnd{Term: 3, Index: 10}) {
			t.Errorf("entry 10 of term 3 is applied, and the log ends at %+v: %v", end, err)
		}
	})
}

// holdBeforeTheLogIsCleared returns a follower that has applied a checkpoint at entry 10
// of term 3, and still has a log up to entry 20 of term 2.
func holdBeforeTheLogIsCleared(t *testing.T, l *scriptedLeader) *member {
	l.mustSend(0, 20, 3)
	l.overwrite(5)
	l.kill(2)
	disk, hang := new(slowDisk), make(chan struct{})
	m := l.start(2, disk.faults)
	disk.set(hang, 0)
	var installing sync.WaitGroup
	installing.Go(func() {
		if err := l.install(10); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() { close(hang); installing.Wait() })
	if err := m.awaitApplied(timeout(t), 10); err != nil {
		t.Fatal(err)
	}
	return m
}

// The admin API's status includes LogEnd.
func TestLogEnd_DoesNotWaitForTheHangingWriteOfAFormerLeader(t *testing.T) {
	c, disks := newSlowDiskCluster(t)
	old := c.leader()
	old.write(t, "before")
	hang := make(chan struct{})
	defer close(hang)
	disks[old.config.Member].set(hang, 0)
	go func() { _, _ = old.Propose(t.Context(), []byte("hangs")) }()
	eventually(t, func() error {
		if old.raft.State() == hraft.Leader || old.store.Log.WriteAge() == 0 {
			return fmt.Errorf("it is the %s, and its write has taken %s", old.raft.State(), old.store.Log.WriteAge())
		}
		return nil
	})
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		_, _ = old.LogEnd()
	}()
	select {
	case <-returned:
	case <-timeout(t).Done():
		t.Errorf("LogEnd waits for the fsync, although Status returns %+v", old.Status())
	}
}
