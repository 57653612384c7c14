// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/logstore"
)

func TestSnapshot_FollowsTheDurableState(t *testing.T) {
	m := open(t, t.TempDir(), func(c *Config) { c.SnapshotBytes = 2 << 10 })
	m.sync(t)
	m.state.mu.Lock()
	m.state.onWrite = func() error { // before and after each write of the machine
		list, err := m.store.Snapshots.List()
		if err != nil {
			return err
		}
		if len(list) > 0 && list[0].Index > m.state.durableIndex() {
			t.Errorf("the snapshot is at entry %d while the state on disk is at %d", list[0].Index, m.state.durableIndex())
		}
		return nil
	}
	m.state.mu.Unlock()
	for i := range 60 {
		m.write(t, fmt.Sprintf("%d %s", i, strings.Repeat("x", 200)))
	}
	eventually(t, func() error {
		list, err := m.store.Snapshots.List()
		if err == nil && len(list) == 0 {
			err = errors.New("no snapshot")
		}
		return err
	})
	m.stop(t)
	checkSnapshot(t, m.dir)
}

func TestSnapshot_NeedsADurableState(t *testing.T) {
	m := open(t, t.TempDir(), func(c *Config) { c.SnapshotBytes = 1 << 10 })
	m.sync(t)
	m.state.mu.Lock()
	m.state.persistError = errDisk
	m.state.mu.Unlock()
	_, _ = m.Propose(timeout(t), make([]byte, 2<<10)) // the member may fail first
	if err := receive(t, m.fatal); !errors.Is(err, errDisk) {
		t.Fatalf("Fatal got %v", err)
	}
	m.stop(t)
	if list, err := m.store.Snapshots.List(); err != nil || len(list) != 0 {
		t.Errorf("snapshots %v, %v: want none", list, err)
	}
}

func TestSnapshot_StopsTheMemberWhenItCannotBeWritten(t *testing.T) {
	m := open(t, t.TempDir(), func(c *Config) {
		c.SnapshotBytes = 1 << 10
		c.Disk = unwritable{c.Disk, func(string, []byte) error { return errDisk }}
	})
	_, _ = m.Propose(timeout(t), make([]byte, 2<<10)) // the member may fail first
	if err := receive(t, m.fatal); !errors.Is(err, errDisk) || !strings.Contains(err.Error(), "snapshot") {
		t.Fatalf("Fatal got %v", err)
	}
}

// The log of earlier runs, each too short for a snapshot, is truncated even if
// nothing more is written.
func TestSnapshot_CountsTheLogOfEarlierRuns(t *testing.T) {
	dir := t.TempDir()
	m := open(t, dir)
	for i := range 20 {
		m.write(t, fmt.Sprintf("%d %s", i, strings.Repeat("x", 200)))
	}
	m.stop(t)
	m = open(t, dir, func(c *Config) { c.SnapshotBytes = 2 << 10 })
	m.sync(t)
	eventually(t, func() error {
		list, err := m.store.Snapshots.List()
		if err == nil && len(list) == 0 {
			err = errors.New("no snapshot")
		}
		return err
	})
}

func TestSnapshot_TruncatesTheLogByBytes(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			dir := t.TempDir()
			m := open(t, dir, withLogStore(kind), func(c *Config) { c.SnapshotBytes = 512 << 10 })
			for i := range 60 {
				m.write(t, fmt.Sprintf("%d %s", i, strings.Repeat("x", 64<<10)))
			}
			eventually(t, func() error {
				if s := m.Status(); s.First <= 1 {
					return fmt.Errorf("the log still begins at entry %d", s.First)
				}
				return nil
			})
			m.stop(t)
			checkSnapshot(t, dir)
			again := open(t, dir, withLogStore(kind))
			again.sync(t)
			if got := len(again.state.commands()); got != 60 {
				t.Fatalf("%d commands from a cut log and the state, want 60", got)
			}
		})
	}
}

// An empty log with a snapshot looks like a lost one. A single entry may be
// larger than everything that is to be kept.
func TestSnapshot_KeepsAtLeastOneEntry(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			dir := t.TempDir()
			m := open(t, dir, withLogStore(kind))
			m.write(t, "small")
			m.write(t, strings.Repeat("x", 2*soleMemberTrailingBytes))
			m.snapshots.takeSnapshot()
			list, err := m.store.Snapshots.List()
			if err != nil || len(list) != 1 || list[0].Index != m.Status().Last {
				t.Fatalf("snapshots %v, %v: want entry %d", list, err, m.Status().Last)
			}
			m.stop(t)
			again := open(t, dir, withLogStore(kind))
			again.sync(t)
			if s := again.Status(); s.First > list[0].Index || len(again.state.commands()) != 2 {
				t.Errorf("the log begins at entry %d with snapshot %d and %d commands", s.First, list[0].Index, len(again.state.commands()))
			}
		})
	}
}

// A snapshot keeps the last entry, however large. The writes after it are too few for another.
func TestSnapshot_TruncatesWhatTheLastOneHadToKeep(t *testing.T) {
	m := open(t, t.TempDir(), withSmallLog)
	m.write(t, "small")
	m.write(t, strings.Repeat("x", 1<<20))
	large := m.Status().Last
	m.awaitFirstAfter(t, 1)
	if m.snapshots.hasLeftover() {
		t.Error("a snapshot is due that could truncate nothing")
	}
	m.write(t, "small")
	m.awaitFirstAfter(t, large)
}

func TestSnapshot_TruncatesAnIdleLogWhenACheckpointIsClosed(t *testing.T) {
	m := open(t, t.TempDir(), withSmallLog)
	m.write(t, "small")
	_, checkpoint, err := m.snapshots.openCheckpoint()
	if err != nil {
		t.Fatal(err)
	}
	for range 8 {
		m.write(t, strings.Repeat("x", 256<<10))
	}
	if m.snapshots.hasLeftover() {
		t.Error("a snapshot is due that could truncate nothing")
	}
	eventually(t, func() error {
		if len(m.snapshots.snapshotDue) > 0 {
			return errors.New("the writes' request for a snapshot is pending")
		}
		return nil
	})
	if err := checkpoint.Close(); err != nil {
		t.Fatal(err)
	}
	m.awaitFirstAfter(t, m.Status().Last-2)
}

func withSmallLog(c *Config) {
	c.SnapshotBytes, c.TrailingBytes, c.ElectionTimeout = 64<<10, 64<<10, 20*time.Millisecond
}

func (m *member) awaitFirstAfter(t *testing.T, index uint64) {
	t.Helper()
	eventually(t, func() error {
		if first := m.Status().First; first <= index {
			return fmt.Errorf("the log begins at entry %d, want one after %d", first, index)
		}
		return nil
	})
}

// Other members that are a little behind need the trailing log; a sole voter
// does not.
func TestSnapshot_KeepsTrailingLogForOthersOnly(t *testing.T) {
	for name, alone := range map[string]bool{"alone": true, "among others": false} {
		t.Run(name, func(t *testing.T) {
			m := open(t, t.TempDir(), withLogStore(logstore.BoltDB), func(c *Config) {
				c.ElectionTimeout = 50 * time.Millisecond
				c.faults.soleVoter = func() bool { return alone }
			})
			for range 3 {
				m.write(t, strings.Repeat("x", soleMemberTrailingBytes))
			}
			m.snapshots.takeSnapshot()
			if first := m.Status().First; (first > 1) != alone {
				t.Errorf("the log begins at entry %d", first)
			}
		})
	}
}

func TestSnapshotSink_WritesAfterPersist(t *testing.T) {
	s := openStore(t, config(t.TempDir())).Snapshots
	b, err := openTestMachine(filepath.Join(t.TempDir(), "machine"))
	if err != nil {
		t.Fatal(err)
	}
	var seen []int
	b.onWrite = func() error {
		list, err := s.List()
		seen = append(seen, len(list))
		return err
	}
	to, err := s.Create(1, 10, 2, hraft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	a := newTestApplier(b)
	if err := (*snapshot)(a).Persist(to); err != nil {
		t.Fatal(err)
	}
	if fmt.Sprint(seen) != "[0 0]" {
		t.Errorf("snapshots before and after the machine's write: %v, want none", seen)
	}
	if list, err := s.List(); err != nil || len(list) != 1 || list[0].Index != 10 || b.durableIndex() != 10 {
		t.Errorf("snapshots %v, %v, state at %d: want both at 10", list, err, b.durableIndex())
	}
}

// Members that are a little behind would need a checkpoint otherwise.
func TestSnapshot_KeepsTrailingBytesAfterARestart(t *testing.T) {
	dir := t.TempDir()
	with := func(c *Config) {
		withOtherVoters(c)
		c.SnapshotBytes, c.TrailingBytes, c.SegmentBytes = 1<<20, 8<<20, 256<<10
	}
	write := func(m *member, megabytes int) {
		for range megabytes {
			for range 64 {
				m.write(t, fillerCommand+strings.Repeat("x", 16<<10))
			}
			m.snapshots.takeSnapshot()
		}
	}
	m := open(t, dir, with)
	write(m, 4)
	m.stop(t)
	m = open(t, dir, with)
	m.sync(t)
	write(m, 2)
	if s := m.Status(); s.First != 1 {
		t.Errorf("the log begins at entry %d, although 6 MiB of 8 are written", s.First)
	}
	write(m, 4) // too much only with what was written before the restart
	if s := m.Status(); s.First == 1 || s.Last-s.First < 7*64 {
		t.Errorf("the log has entries %d to %d, want about the last 512", s.First, s.Last)
	}
}

// openStore opens a new directory without a node.
func openStore(t *testing.T, c Config) *storage.Store {
	t.Helper()
	if err := c.complete(); err != nil {
		t.Fatal(err)
	}
	store, err := storage.Open(c.storageConfig(), 0, storage.Hooks{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return store
}
