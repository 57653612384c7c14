// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/raft/internal/transport"
)

const entryBytes = 300 << 10 // above the resolution of the log's sizes

func grow(t *testing.T, leader *member, entries int) {
	for range entries {
		leader.write(t, fmt.Sprint(leader.Status().Last, strings.Repeat("x", entryBytes)))
	}
}

func TestSnapshot_KeepsWhatWasWrittenDuringACheckpoint(t *testing.T) {
	for name, release := range map[string]func(*testing.T, *cluster, *member){
		"caught up": func(t *testing.T, c *cluster, leader *member) {
			c.members[2].SetSpace(Space{})
			c.agree(t)
			if got := c.members[2].installedTimes(); got != 1 {
				t.Errorf("the member got %d checkpoints, want 1", got)
			}
		},
		"removed": func(t *testing.T, c *cluster, leader *member) {
			c.kill(2)
			if err := leader.Remove(timeout(t), 2); err != nil {
				t.Fatal(err)
			}
		},
		"gone":       func(t *testing.T, _ *cluster, leader *member) { grow(t, leader, 9) },
		"disk short": func(_ *testing.T, _ *cluster, leader *member) { leader.SetSpace(Space{Measured: true, Room: 1 << 30}) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.with = func(o *Config) { smallLog(o); o.SnapshotBytes, o.TrailingBytes = 1<<30, entryBytes }
			leader, m := c.start(1), c.start(2)
			firstAfterSnapshot := func() uint64 {
				leader.write(t, fmt.Sprint(leader.Status().Last))
				leader.snapshots.takeSnapshot()
				return leader.Status().First
			}
			awaitSending := func(want bool) {
				eventually(t, func() error {
					if got := leader.snapshots.backlogs.oldestOpen() > 0; got != want {
						return fmt.Errorf("a checkpoint is being sent: %t", got)
					}
					return nil
				})
			}
			grow(t, leader, 3)
			firstAfterSnapshot()
			m.snapshots.snapshotSlot <- struct{}{} // delays the delivery
			if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
				t.Fatal(err)
			}
			awaitSending(true)
			needed := leader.Status().Last + 1
			grow(t, leader, 5)
			m.state.mu.Lock()
			m.state.onInstalled = func() { m.SetSpace(Space{Measured: true, Margin: 1, Dispensable: true}) } // it refuses entries
			m.state.mu.Unlock()
			<-m.snapshots.snapshotSlot
			awaitSending(false)
			if first := firstAfterSnapshot(); first > needed {
				t.Fatalf("the log begins at entry %d, the member needs %d", first, needed)
			}
			release(t, c, leader)
			eventually(t, func() error {
				if first := firstAfterSnapshot(); first <= needed {
					return fmt.Errorf("the log still begins at entry %d", first)
				}
				return nil
			})
		})
	}
}

func TestBacklog_OutlastsATrailingLogThatTheDiskShortens(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) { smallLog(o); o.SnapshotBytes, o.TrailingBytes = 2*entryBytes, 24*entryBytes }
	leader := c.start(1)
	leader.write(t, "x")
	if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	leader.SetSpace(Space{Measured: true, Room: 1 << 30, Spare: 8 * entryBytes})
	l, _ := leader.snapshots.leadership.current()
	sent := &transport.OutgoingCheckpoint{Index: leader.Status().Last}
	leader.snapshots.keepBacklog(l, serverID(2), sent)
	grow(t, leader, 8)
	sent.TokenEnded.Store(true)
	if got := leader.snapshots.firstNeeded(false); got != sent.Index {
		t.Errorf("the log is kept from entry %d, want %d", got, sent.Index)
	}
}

func TestSnapshot_TruncatesBelowOverlappingCheckpoints(t *testing.T) {
	m := open(t, t.TempDir(), smallLog, func(c *Config) { c.TrailingBytes = 3 * entryBytes })
	m.write(t, "x")
	_, older, err := m.snapshots.openCheckpoint()
	if err != nil {
		t.Fatal(err)
	}
	grow(t, m, 8)
	meta, newer, err := m.snapshots.openCheckpoint()
	if err != nil {
		t.Fatal(err)
	}
	defer newer.Close()
	grow(t, m, 6)
	if err := older.Close(); err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error {
		m.snapshots.takeSnapshot()
		if first := m.Status().First; first != meta.Index {
			return fmt.Errorf("the log begins at entry %d, the checkpoint is at %d", first, meta.Index)
		}
		return nil
	})
}

func TestCheckpoint_IsSentOnceToAMemberThatInstallsSlowly(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) {
		smallLog(o)
		o.ElectionTimeout, o.SnapshotBytes, o.TrailingBytes = 50*time.Millisecond, 1<<30, entryBytes
	}
	leader, m := c.start(1), c.start(2)
	grow(t, leader, 3)
	leader.snapshots.takeSnapshot()
	installing := make(chan struct{})
	blocked, unblock := context.WithCancel(t.Context())
	defer unblock()
	m.state.mu.Lock()
	m.state.onInstalled = sync.OnceFunc(func() {
		close(installing)
		<-blocked.Done()
	})
	m.state.mu.Unlock()
	if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	receive(t, installing)
	eventually(t, func() error {
		if leader.snapshots.backlogs.oldestOpen() > 0 {
			return errors.New("the checkpoint is open: its token has not timed out")
		}
		return nil
	})
	for range 8 {
		grow(t, leader, 1)
		leader.snapshots.takeSnapshot()
	}
	unblock()
	c.agree(t)
	if got := m.installedTimes(); got != 1 {
		t.Errorf("the member got %d checkpoints, want 1", got)
	}
}
