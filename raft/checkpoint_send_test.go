// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// One member is far behind, one is lost, and the third restarts with a machine that is
// ahead of its snapshot. It cannot commit before the follower has a checkpoint.
func TestCheckpoint_ComesFromALeaderThatHasCommittedNothing(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	c.startVoters()
	c.agree(t)
	last := c.members[3].Status().Last
	c.kill(3)
	truncateLog(t, c.members[1], last)
	c.kill(1)
	one := c.start(1, func(o *Config) { o.SnapshotBytes = 1 << 30 })
	c.join(4) // the checkpoint has a configuration that the snapshot lacks
	one.write(t, "before")
	for _, id := range []uint64{4, 2, 1} {
		c.kill(id)
	}
	if err := one.state.Persist(0); err != nil {
		t.Fatal(err)
	}
	one, three := c.start(1), c.start(3)
	if _, err := one.Propose(timeout(t), []byte("after")); err != nil && !errors.Is(err, ErrUnknown) {
		t.Fatal(err)
	}
	c.agree(t, "before")
	if members := three.Members(); len(members) != 4 {
		t.Errorf("the follower knows the members %v, want 4", members)
	}
}

// With less, a learner of a busy member would need one checkpoint after another.
func TestSnapshot_OfASoleVoterKeepsTheLogForALearner(t *testing.T) {
	c := newCluster(t)
	one := c.start(1)
	if err := one.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		one.write(t, fmt.Sprint(i, strings.Repeat("x", soleMemberTrailingBytes)))
	}
	one.snapshots.takeSnapshot()
	if snapshot, first := one.store.Snapshots.Newest(), one.Status().First; snapshot.Index == 0 || first != 1 {
		t.Errorf("after the snapshot at %d the log begins at %d, want 1", snapshot.Index, first)
	}
}

// A member is elected while it receives a former leader's checkpoint, which then gets the
// snapshot slot before the checkpoint that the member must send.
func TestCheckpoint_IsSentAlthoughAnotherArrivesMeanwhile(t *testing.T) {
	m := open(t, t.TempDir())
	m.write(t, "x")
	late, err := m.machine.PrepareCheckpoint(strings.NewReader(fmt.Sprintf(`{"Index":%d}`, m.raft.LastIndex())))
	if err != nil {
		t.Fatal(err)
	}
	m.snapshots.snapshotSlot <- struct{}{}
	opened := make(chan error, 1)
	go func() {
		_, c, err := m.snapshots.openCheckpoint()
		if err == nil {
			err = c.Close()
		}
		opened <- err
	}()
	eventually(t, func() error {
		if m.store.Installation.Senders.Load() == 0 {
			return errors.New("nobody waits to send a checkpoint")
		}
		return nil
	})
	m.store.Installation.Hold(late, func() { <-m.snapshots.snapshotSlot })
	select {
	case err := <-opened:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(storage.InstallTimeout / 6):
		t.Fatal("the leader waits for a checkpoint that it will never install")
	}
}
