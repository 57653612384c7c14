// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/test/support/unraced"
)

// interruptEachRecovery crashes a recovery of member 3 at each write, and calls check
// with the end that its log had before. The member has voted in a later term.
func interruptEachRecovery(t *testing.T, check func(steps int, o Config, before LogEnd)) {
	unraced.Skip(t, "a long sequential sweep")
	c, _ := uncommittedTail(t, logStores[0])
	dir, original := filepath.Join(c.dir, address(3)), t.TempDir()
	o := config(dir)
	o.Member = 3
	c.with(&o)
	before, err := ReadLogEnd(o)
	if err := errors.Join(err, o.complete()); err != nil {
		t.Fatal(err)
	}
	stable, err := o.Disk.OpenStable(filepath.Join(o.Dir, stableFile))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(stable.SetUint64([]byte(keyTerm), before.Term+5), stable.Close(), os.CopyFS(original, os.DirFS(dir))); err != nil {
		t.Fatal(err)
	}
	for steps := 0; ; steps++ {
		if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(original))); err != nil {
			t.Fatal(err)
		}
		p := &crasher{writes: steps}
		if _, err := c.recover(p.faults, p.write); err == nil {
			return
		}
		check(steps, o, before)
	}
}

// A recovery writes the file "installing" too, but installs no checkpoint.
func TestReadLogEnd_WorksAfterARecoveryThatChangedNothing(t *testing.T) {
	interruptEachRecovery(t, func(steps int, o Config, before LogEnd) {
		if _, err := ReadLogEnd(o); err != nil && !errors.Is(err, ErrRecovering) {
			t.Errorf("crash at write %d, with a log up to %+v: %v", steps, before, err)
		}
	})
}

// An operator who interrupts a recovery may compare the members again.
func TestReadLogEnd_IsNotRaisedByAnUnfinishedRecovery(t *testing.T) {
	interruptEachRecovery(t, func(steps int, o Config, before LogEnd) {
		if end, err := ReadLogEnd(o); err == nil && exists(filepath.Join(o.Dir, recoveringFile)) && end != before {
			t.Errorf("crash at write %d: the log ends at %+v, and ended at %+v", steps, end, before)
		}
	})
}

// A member is recovered from what it has, so it must not report more.
func TestLogEnd_ExcludesACheckpointThatFailedToInstall(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		l.mustSend(0, 6, 3)
		l.overwrite(5)
		m := l.members[2]
		m.state.mu.Lock()
		m.state.onWrite = func() error { return errCrash }
		m.state.mu.Unlock()
		if l.install(10) == nil {
			t.Fatal("the installation did not fail")
		}
		shown, err := m.LogEnd()
		l.kill(2)
		if kept, _ := l.start(2).LogEnd(); err == nil && shown != kept {
			t.Errorf("it reported %+v, and has %+v", shown, kept)
		}
	})
}
