// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"fmt"
	"strings"
	"testing"
)

func TestSnapshot_KeepsWhatWasWrittenDuringACheckpoint(t *testing.T) {
	const entryBytes = 300 << 10 // above the resolution of the log's sizes
	grow := func(t *testing.T, leader *member, entries int) {
		for range entries {
			leader.write(t, fmt.Sprint(leader.Status().Last, strings.Repeat("x", entryBytes)))
		}
	}
	for name, release := range map[string]func(*testing.T, *cluster, *member){
		"caught up": func(t *testing.T, c *cluster, leader *member) {
			c.members[2].SetSpace(Space{})
			c.agree(t)
			if got := c.members[2].installedTimes(); got != 1 {
				t.Errorf("the member got %d checkpoints, want 1", got)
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
			awaitSending := func(want int32) {
				eventually(t, func() error {
					if got := leader.snapshots.sendingCheckpoints.Load(); got != want {
						return fmt.Errorf("%d checkpoints are being sent", got)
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
			awaitSending(1)
			needed := leader.Status().Last + 1
			grow(t, leader, 5)
			m.state.mu.Lock()
			m.state.onInstalled = func() { m.SetSpace(Space{Measured: true, Margin: 1, Dispensable: true}) } // it refuses entries
			m.state.mu.Unlock()
			<-m.snapshots.snapshotSlot
			awaitSending(0)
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
