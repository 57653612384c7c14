// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestForward_AnyMemberTakesProposals(t *testing.T) {
	c := steadyVoters(t)
	c.join(4) // as a learner
	var callers sync.WaitGroup
	for id, m := range c.members {
		for caller := range 20 {
			callers.Go(func() {
				for i := range 5 {
					line := fmt.Sprintf("%d-%d-%d", id, caller, i)
					result, err := m.Propose(timeout(t), []byte(line))
					if err != nil {
						t.Errorf("propose at %d: %v", id, err)
						return
					}
					lines := m.state.commands()
					if at := slices.Index(lines, line); at < 0 || fmt.Sprintf("%d:%s", at+1, line) != string(result) {
						t.Errorf("result %q at member %d, whose machine has it at position %d", result, id, at)
					}
				}
			})
		}
	}
	callers.Wait()
	c.agree(t)
	if got := len(c.members[4].state.commands()); got != 4*20*5 {
		t.Errorf("%d commands, want %d", got, 4*20*5)
	}
}

// Commands that wait while calls to the leader are in progress share the next
// call.
func TestForward_BatchesCommands(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	m := c.others(leader.config.Member)[0]
	m.write(t, "first")
	entered, release := leader.state.block()
	defer release()
	var callers sync.WaitGroup
	propose := func(i int) {
		callers.Go(func() {
			if _, err := m.Propose(timeout(t), fmt.Appendf(nil, "%d", i)); err != nil {
				t.Error(err)
			}
		})
	}
	for i := range maxBatches {
		propose(i)
		if i == 0 {
			receive(t, entered)
		}
		eventually(t, func() error { return c.calls(m, i+1) })
	}
	for i := range 50 {
		propose(maxBatches + i)
	}
	eventually(t, func() error {
		m.forwarder.mu.Lock()
		defer m.forwarder.mu.Unlock()
		if n := len(m.forwarder.queued); n != 50 || m.forwarder.route.calls != maxBatches {
			return fmt.Errorf("%d wait, %d calls", n, m.forwarder.route.calls)
		}
		return nil
	})
	release()
	callers.Wait()
	c.agree(t)
}

func (c *cluster) calls(m *member, want int) error {
	m.forwarder.mu.Lock()
	defer m.forwarder.mu.Unlock()
	if l := m.forwarder.route; l == nil || l.calls != want {
		return fmt.Errorf("want %d calls", want)
	}
	return nil
}

func TestForward_WaitsForALeader(t *testing.T) {
	c := threeVoters(t)
	leader := c.leader().config.Member
	m := c.others(leader)[0]
	c.kill(leader)
	m.write(t, "x") // although the leader that it knew is gone
	c.start(leader)
	c.agree(t, "x")
}

// A command that was sent before the connection broke is neither repeated nor
// refused.
func TestForward_LostResponseIsUnknown(t *testing.T) {
	c := steadyVoters(t)
	m := c.members[2]
	m.sync(t)
	entered, release := c.members[1].state.block()
	defer release()
	got := make(chan error, 1)
	go func() {
		_, err := m.Propose(timeout(t), []byte("x"))
		got <- err
	}()
	receive(t, entered)
	c.isolate(2, c.ids(), true)
	release()
	eventually(t, func() error {
		if len(got) > 0 {
			return nil
		}
		m.forwarder.follow(0, 0) // as when it misses its leader
		return errors.New("the caller still waits")
	})
	if err := receive(t, got); !errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrUnknown", err)
	}
	c.isolate(2, c.ids(), false)
	c.agree(t, "x")
	if n := len(m.state.appliedTwice); n > 0 {
		t.Errorf("%d commands twice", n)
	}
}

func TestForward_UnsentProposalIsNotUnknown(t *testing.T) {
	c := steadyVoters(t)
	m := c.members[2]
	m.sync(t)
	c.isolate(m.config.Member, c.ids(), true)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testElectionTimeout)
	defer cancel()
	if _, err := m.Propose(ctx, []byte("x")); !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrNoLeader", err)
	}
	c.isolate(m.config.Member, c.ids(), false)
	c.agree(t)
	if n := len(m.state.commands()); n != 0 {
		t.Errorf("%d commands, want none", n)
	}
}

func TestForward_CallsOutliveAMomentWithoutALeader(t *testing.T) {
	const timeout = time.Second
	tests := map[string]struct {
		then uint64 // leads after the moment
		ends bool
	}{
		"the same leads on": {then: 1},
		"another leads":     {then: 2, ends: true},
		"none is found":     {then: 0, ends: true},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newForwarder(&core{queue: newProposalQueue()})
				if err := f.enqueue(&proposal{}); err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				_, route := f.nextBatch(1, func() *leaderRoute { return &leaderRoute{leader: 1, ctx: ctx, cancel: cancel} })
				f.follow(1, timeout)
				f.follow(0, timeout)
				pause(timeout / 2)
				f.follow(test.then, timeout)
				if route.ctx.Err() != nil {
					t.Error("the call ended at once")
				}
				pause(timeout)
				if ended := route.ctx.Err() != nil; ended != test.ends {
					t.Errorf("the call ended: %t, want %t", ended, test.ends)
				}
				f.follow(1, timeout)
				if reused := f.route == route; reused == test.ends {
					t.Errorf("the next call to the same leader uses the old route: %t", reused)
				}
			})
		})
	}
}
