// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
)

func TestLeadership_MovesWhenTheLeaderDies(t *testing.T) {
	c := threeVoters(t)
	var want []string
	for round := range 3 {
		for i := range 10 {
			line := fmt.Sprintf("%d-%d", round, i)
			c.leader().write(t, line)
			want = append(want, line)
		}
		lost := c.leader().config.Member
		c.kill(lost)
		line := fmt.Sprintf("%d without %d", round, lost)
		c.leader().write(t, line)
		want = append(want, line)
		c.start(lost)
	}
	c.agree(t, want...)
}

func TestRunAsLeader_BeginsWithTheWholeState(t *testing.T) {
	dir := t.TempDir()
	m := open(t, dir)
	for i := range 30 {
		m.write(t, fmt.Sprint(i))
	}
	m.stop(t)
	again := open(t, dir)
	done := errors.New("done")
	err := again.RunAsLeader(timeout(t), func(context.Context, uint64) error {
		if got := len(again.state.commands()); got != 30 {
			t.Errorf("%d commands when RunAsLeader called its function, want 30", got)
		}
		return done
	})
	if !errors.Is(err, done) {
		t.Fatalf("RunAsLeader returned %v, want what its function returned", err)
	}
}

func TestRunAsLeader_EndsWithLeadership(t *testing.T) {
	m := open(t, t.TempDir())
	began, ended := make(chan struct{}), make(chan error)
	led := make(chan error, 1)
	go func() {
		led <- m.RunAsLeader(timeout(t), func(ctx context.Context, _ uint64) error {
			began <- struct{}{}
			<-ctx.Done()
			ended <- context.Cause(ctx)
			return ctx.Err()
		})
	}()
	receive(t, began)
	electionsOf(m) <- false // as hraft does after a lost election
	if cause := receive(t, ended); !errors.Is(cause, errLeadershipLost) {
		t.Errorf("ended by %v, want the loss of leadership", cause)
	}
	electionsOf(m) <- true
	receive(t, began)
	go m.stop(t)
	if cause := receive(t, ended); !errors.Is(cause, ErrStopped) {
		t.Errorf("ended by %v, want ErrStopped", cause)
	}
	if err := receive(t, led); !errors.Is(err, ErrStopped) {
		t.Errorf("RunAsLeader returned %v, want ErrStopped", err)
	}
}

func TestRunAsLeader_EndsWithItsContext(t *testing.T) {
	m := open(t, t.TempDir())
	ctx, cancel := context.WithCancel(t.Context())
	calls := 0
	err := m.RunAsLeader(ctx, func(context.Context, uint64) error {
		calls++
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) || calls != 1 {
		t.Fatalf("RunAsLeader returned %v after %d calls, want the context's error after one", err, calls)
	}
}

// hraft refuses every proposal forever after a leadership transfer of its own
// that has hung. A leader that can commit nothing must not stay the leader.
func TestLeadership_EndsAMemberThatCanCommitNothing(t *testing.T) {
	c := threeVoters(t)
	old := c.leader()
	old.write(t, "before")
	stuck := c.others(old.config.Member)[0]
	refuseProposals(stuck)(true)
	eventually(t, func() error {
		if stuck.failed() != nil {
			return nil
		}
		if stuck.raft.State() == hraft.Leader {
			return errors.New("it still leads")
		}
		// On a busy machine it may lose leadership before it fails.
		ctx, cancel := context.WithTimeout(t.Context(), 4*testElectionTimeout)
		defer cancel()
		return errors.Join(errors.New("it does not lead"), old.TransferLeadership(ctx, stuck.config.Member))
	})
	if err := receive(t, stuck.fatal); !errors.Is(err, ErrNoLeader) {
		t.Errorf("the member ended with %v, want an error about its refused entries", err)
	}
	old.write(t, "the others go on")
}

// A busy member may lose and win elections faster than it can handle them. Only
// refusals of one leadership count.
func TestLeadership_LostBeforeItsBarrierEndsNoMember(t *testing.T) {
	m := open(t, t.TempDir(), func(c *Config) { c.ElectionTimeout = 10 * time.Millisecond })
	m.write(t, "before")
	refuses := refuseProposals(m)
	refuses(true)
	m.leadership.mu.Lock() // nothing is handled before all of it has happened
	electionsOf(m) <- true
	electionsOf(m) <- false
	m.leadership.mu.Unlock()
	eventually(t, func() error {
		if n := len(m.elections); n > 0 {
			return fmt.Errorf("%d elections wait", n)
		}
		return m.failed()
	})
	refuses(false)
	electionsOf(m) <- true
	m.write(t, "after")
}

// hraft's main loop must not wait for the goroutine that proposes the barriers, which
// in turn waits for that loop.
func TestLeadership_UnhandledElectionsDoNotBlockRaft(t *testing.T) {
	c := newCluster(t)
	c.with = steady
	m := c.start(1)
	learner := c.join(2)
	m.write(t, "before")
	func() {
		m.leadership.mu.Lock() // no election is handled
		defer m.leadership.mu.Unlock()
		for range 20 {
			term := m.Status().Term
			if err := learner.transport.StartElection(m.id, hraft.ServerAddress(m.discovery.address())); err != nil {
				t.Fatal(err)
			}
			eventually(t, func() error {
				if s := m.Status(); s.Term == term || s.Leader != s.Member {
					return fmt.Errorf("no leader after term %d", term)
				}
				return nil
			})
		}
	}()
	m.write(t, "after")
}

// electionsOf returns the channel on which hraft reports a member's elections.
func electionsOf(m *member) chan<- bool {
	field := reflect.ValueOf(m.raft).Elem().FieldByName("leaderCh")
	return *(*chan bool)(field.Addr().UnsafePointer())
}

// refuseProposals returns a function that has hraft refuse proposals, as during a
// leadership transfer of its own.
func refuseProposals(m *member) func(refuse bool) {
	flag := reflect.ValueOf(m.raft).Elem().FieldByName("leaderState").FieldByName("leadershipTransferInProgress")
	return func(refuse bool) {
		value := map[bool]int32{true: 1}[refuse]
		atomic.StoreInt32((*int32)(flag.Addr().UnsafePointer()), value)
	}
}
