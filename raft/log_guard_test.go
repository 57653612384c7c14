// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestGuardedLog_RefusesGapsAndFallingTerms(t *testing.T) {
	for name, x := range map[string]struct {
		last    uint64      // of the log after a checkpoint at entry 10 of term 2
		entries [][2]uint64 // index and term
	}{
		"a gap after the snapshot":          {10, [][2]uint64{{12, 2}}},
		"an entry that the snapshot covers": {10, [][2]uint64{{10, 2}}},
		"a term below the snapshot's":       {10, [][2]uint64{{11, 1}}},
		"a gap after the log":               {12, [][2]uint64{{14, 2}}},
		"a term below the log's":            {12, [][2]uint64{{13, 1}}},
		"a gap within a write":              {12, [][2]uint64{{13, 2}, {15, 2}}},
		"a falling term within a write":     {12, [][2]uint64{{13, 3}, {14, 2}}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newScriptedLeader(t, logstore.BoltDB) // which checks nothing itself
			l.mustInstall(10)
			l.mustSend(10, x.last, 10)
			var logs []*hraft.Log
			for _, p := range x.entries {
				logs = append(logs, &hraft.Log{Index: p[0], Term: p[1]})
			}
			if err := l.members[2].store.Guarded.StoreLogs(logs); err == nil {
				t.Fatal("stored")
			}
			if err := receive(t, l.members[2].fatal); !strings.Contains(err.Error(), "cannot follow") {
				t.Errorf("stopped with %v", err)
			}
			l.kill(2)
			l.start(2)
			l.wantLog(x.last)
		})
	}
}

func TestGuardedLog_KeepsAppliedEntries(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		m := l.members[2]
		l.mustSend(0, 8, 6)
		if err := m.awaitApplied(timeout(t), 6); err != nil {
			t.Fatal(err)
		}
		l.overwrite(7)
		l.mustSend(6, 8, 6)
		if m.store.Guarded.DeleteRange(6, 8) == nil {
			t.Fatal("an applied entry was deleted")
		}
		if err := receive(t, m.fatal); !errors.Is(err, ErrDiverged) {
			t.Errorf("stopped with %v, want %v", err, ErrDiverged)
		}
		if last, err := m.store.Log.LastIndex(); last != 8 || err != nil {
			t.Errorf("the log ends at %d, %v, want 8", last, err)
		}
	})
}

func TestGuardedLog_ReportsAConflictWithTheSnapshotAsDivergence(t *testing.T) {
	l := newScriptedLeader(t, logstore.BoltDB)
	l.mustInstall(10)
	m := l.members[2]
	if err := m.store.Guarded.StoreLog(&hraft.Log{Index: 9, Term: 3}); err == nil {
		t.Fatal("stored")
	}
	if err := receive(t, m.fatal); !errors.Is(err, ErrDiverged) {
		t.Errorf("stopped with %v, want %v", err, ErrDiverged)
	}
}

func TestGuardedLog_MayCrashWhileAllEntriesAreOverwritten(t *testing.T) {
	crashAtEachWrite(t, func(l *scriptedLeader) {
		l.mustInstall(10)
		l.mustSend(10, 12, 10)
		l.overwrite(11)
	}, func(l *scriptedLeader) {
		l.send(10, 13, 10)
	}, func(l *scriptedLeader) {
		l.mustSend(10, 13, 10)
		l.wantLog(13)
	})
}

// hookedLog calls a function before each write, which fails with its error.
type hookedLog struct {
	logstore.Store
	beforeWrite func() error
}

func (h hookedLog) StoreLogs(logs []*hraft.Log) error {
	if err := h.beforeWrite(); err != nil {
		return err
	}
	return h.Store.StoreLogs(logs)
}

// A snapshot completes after a new leader's message has deleted all later entries, and
// the member crashes before it has written the new ones.
func TestGuardedLog_MayCrashWhileASnapshotMeetsAnOverwrite(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		persisting, deleted, snapshotted := make(chan struct{}), make(chan struct{}), make(chan struct{})
		var overwriting atomic.Bool
		crash := func() error {
			if !overwriting.Load() {
				return nil
			}
			close(deleted)
			<-snapshotted
			return errCrash
		}
		l.kill(2)
		m := l.start(2, func(c *Config) {
			c.TrailingBytes = 1
			c.faults.log = func(s logstore.Store) logstore.Store { return hookedLog{s, crash} }
		})
		l.mustSend(0, 12, 10)
		if err := m.awaitApplied(timeout(t), 10); err != nil {
			t.Fatal(err)
		}
		pause := sync.OnceFunc(func() { close(persisting); <-deleted })
		m.state.mu.Lock()
		m.state.onWrite = func() error { pause(); return nil }
		m.state.mu.Unlock()
		go func() { m.snapshots.takeSnapshot(); close(snapshotted) }()
		receive(t, persisting)

		l.overwrite(11)
		overwriting.Store(true)
		if l.send(10, 13, 10) {
			t.Fatal("the write did not fail")
		}
		l.kill(2)
		if got := l.start(2).store.Snapshots.Newest().Index; got != 10 {
			t.Fatalf("the snapshot is at entry %d, want 10", got)
		}
		l.mustSend(10, 13, 10)
		l.wantLog(13)
	})
}
