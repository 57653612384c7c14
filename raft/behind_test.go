// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// watchBehind returns a function that waits until the member's last report is the wanted one.
func watchBehind(t *testing.T, m *member, timeout time.Duration) (await func(behind bool)) {
	var last atomic.Pointer[bool]
	var watching sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	watching.Go(func() { m.WatchBehind(ctx, timeout, func(behind bool) { last.Store(&behind) }) })
	t.Cleanup(func() {
		cancel()
		watching.Wait()
	})
	return func(behind bool) {
		t.Helper()
		eventually(t, func() error {
			if got := last.Load(); got == nil || *got != behind {
				return fmt.Errorf("member %s has not reported behind = %v", m.id, behind)
			}
			return nil
		})
	}
}

func TestWatchBehind_ReportsAMemberThatHasALeaderAndLacksItsEntries(t *testing.T) {
	var gate sync.RWMutex
	c := newCluster(t)
	leader := c.start(1)
	learner := c.start(2, entriesWaitFor(&gate))
	if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	awaitLeaders, await := watchBehind(t, leader, time.Second), watchBehind(t, learner, time.Second)
	awaitLagging(t, leader)
	await(false)

	gate.Lock()
	unlock := sync.OnceFunc(gate.Unlock)
	defer unlock()
	leader.write(t, "x")
	await(true)
	awaitLeaders(false)
	unlock()
	await(false)
}

func TestWatchBehind_ReportsAMemberWhoseCallsDoNotReachItsLeader(t *testing.T) {
	c := newCluster(t)
	c.with = steady
	_, learner := withLearner(t, c)
	await := watchBehind(t, learner, time.Second)
	await(false)
	c.setCut(2, 1, true)
	await(true)
}

func TestWatchBehind_AMemberWithoutALeaderIsNotBehind(t *testing.T) {
	c := threeVoters(t)
	c.kill(1)
	c.kill(2)
	watchBehind(t, c.members[3], time.Second)(false)
}
