// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// member is a window whose proposals take a fixed time, with CPUs that a test saturates.
type member struct {
	*Window
	latency   time.Duration
	bytes     int // of each proposal
	busy      atomic.Bool
	committed atomic.Int64
	running   sync.WaitGroup
}

func startMember(t *testing.T, latency time.Duration, saturated bool) *member {
	m := &member{Window: NewWindow(1), latency: latency, bytes: 100}
	m.busy.Store(saturated)
	m.saturated = m.busy.Load
	m.running.Go(func() { m.Run(t.Context()) })
	t.Cleanup(m.running.Wait)
	return m
}

func (m *member) propose(ctx context.Context, from FairClient) {
	m.Observe(from.User)
	if weight, err := m.Enter(ctx, from, m.bytes); err == nil {
		<-time.After(m.latency)
		m.committed.Add(1)
		m.Leave(weight)
	}
}

// load proposes in a closed loop on each connection.
func (m *member) load(ctx context.Context, user string, connections int) {
	for conn := range connections {
		m.running.Go(func() {
			for ctx.Err() == nil {
				m.propose(ctx, FairClient{user, conn})
			}
		})
	}
}

// settle lets the window adapt, and returns its size.
func (m *member) settle() int64 {
	<-time.After(2 * sharedTime)
	synctest.Wait()
	return m.size.Load()
}

func TestWindow_ShrinksOnlyIfProposalsOverloadASharedMember(t *testing.T) {
	for _, c := range []struct {
		name      string
		other     string
		latency   time.Duration
		saturated bool
		want      int64
	}{
		{"two users on saturated CPUs", "quiet", 4 * time.Millisecond, true, minWindow},
		{"one user", "flood", 4 * time.Millisecond, true, maxWindow},
		{"idle CPUs", "quiet", 4 * time.Millisecond, false, maxWindow},
		{"too few proposals to be the cause", "quiet", 35 * time.Millisecond, true, maxWindow},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := startMember(t, c.latency, c.saturated)
				m.load(t.Context(), "flood", 16)
				m.load(t.Context(), c.other, 1)
				if size := m.settle(); size != c.want {
					t.Errorf("the window is %d, want %d", size, c.want)
				}
			})
		})
	}
}

// A few large proposals fill no run queue, however many bytes they have.
func TestWindow_DoesNotThrottleLargeProposals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMember(t, 20*time.Millisecond, true)
		m.bytes = 1 << 20
		m.load(t.Context(), "alice", 8)
		m.load(t.Context(), "bob", 8)
		m.settle()
		if n, want := m.committed.Load(), int64(4*2*sharedTime/m.latency); n < want-4 {
			t.Errorf("%d proposals were committed, want four at a time, %d", n, want)
		}
	})
}

func TestWindow_QuietUserPassesTheBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMember(t, 4*time.Millisecond, true)
		m.load(t.Context(), "flood", 100)
		m.load(t.Context(), "other", 1)
		m.settle()
		before := m.committed.Load()
		m.propose(t.Context(), FairClient{"quiet", 0})
		if ahead := m.committed.Load() - before; ahead > 2*minWindow {
			t.Errorf("%d proposals were served first, want only those in flight and those of its own batch", ahead)
		}
	})
}

func TestWindow_Reopens(t *testing.T) {
	for _, reason := range []string{"the CPUs are idle", "the other user has left"} {
		t.Run(reason, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := startMember(t, 4*time.Millisecond, true)
				quiet, leave := context.WithCancel(t.Context())
				defer leave()
				m.load(t.Context(), "flood", 16)
				m.load(quiet, "quiet", 1)
				m.settle()
				if reason == "the CPUs are idle" {
					m.busy.Store(false)
				} else {
					leave()
				}
				if size := m.settle(); size != maxWindow {
					t.Errorf("the window is %d, want %d", size, maxWindow)
				}
			})
		})
	}
}

func TestWindow_HoldsFourOfTheLargestProposals(t *testing.T) {
	w := NewWindow(1)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	entered := 0
	for {
		if _, err := w.Enter(canceled, FairClient{}, 10<<20); err != nil {
			break
		}
		entered++
	}
	if entered != 4 {
		t.Errorf("%d entered, want 4", entered)
	}
}

// The runtime panics when a metric that it does not have is read as a number.
func TestWindow_ReadsTheRunQueues(*testing.T) { NewWindow(1).saturated() }
