// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestShutdown_RespondsToAllProposals(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	outcomes := &callerLog{refused: map[string]bool{}}
	started := make(chan struct{}, 1000)
	var callers sync.WaitGroup
	for i := range 50 {
		callers.Go(func() {
			for j := 0; ; j++ {
				line := fmt.Sprintf("%d-%d", i, j)
				_, err := m.Propose(timeout(t), []byte(line))
				outcomes.note(line, err)
				if err != nil {
					if !errors.Is(err, ErrStopped) {
						t.Errorf("propose: %v, want ErrStopped", err)
					}
					return
				}
				select {
				case started <- struct{}{}:
				default:
				}
			}
		})
	}
	for range 200 {
		receive(t, started)
	}
	m.stop(t)
	callers.Wait()
	outcomes.check(t, m.state)
	if outcomes.unknown > 0 {
		t.Errorf("%d proposals have an unknown outcome", outcomes.unknown)
	}
	if _, err := m.Propose(timeout(t), []byte("late")); !errors.Is(err, ErrStopped) {
		t.Errorf("propose: %v, want ErrStopped", err)
	}
	if err := m.AwaitReadIndex(timeout(t)); !errors.Is(err, ErrStopped) {
		t.Errorf("sync: %v, want ErrStopped", err)
	}
	m.stop(t) // a second call returns the same
}

// Shutdown does not wait longer than ctx for a machine that hangs, and answers
// its callers.
func TestShutdown_StopsWaitingWithItsContext(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	entered, release := m.state.block()
	responded := make(chan error, 1)
	go func() {
		_, err := m.Propose(timeout(t), []byte("x"))
		responded <- err
	}()
	receive(t, entered)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- m.Shutdown(ctx) }()
	if err := receive(t, responded); !errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrUnknown", err)
	}
	release()
	if err := receive(t, stopped); err != nil {
		t.Errorf("shutdown: %v", err)
	}
}

// A stopping hraft never completes futures that it has passed to its apply
// goroutine, and that this one has not taken. Nothing waits for them.
func TestShutdown_IgnoresFuturesThatNeverComplete(t *testing.T) {
	for range 8 { // whether the apply goroutine takes more is random
		m := open(t, t.TempDir())
		m.sync(t)
		entered, release := m.state.block()
		responded := make(chan error, 2) // one is being applied, and one waits
		for i := range cap(responded) {
			last := m.raft.LastIndex()
			go func() {
				_, err := m.Propose(timeout(t), fmt.Appendf(nil, "%d", i))
				responded <- err
			}()
			eventually(t, func() error {
				if m.raft.CommitIndex() == last {
					return errors.New("not committed")
				}
				return nil
			})
		}
		receive(t, entered)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		stopped := make(chan error, 1)
		go func() { stopped <- m.Shutdown(ctx) }()
		for range cap(responded) {
			if err := receive(t, responded); !errors.Is(err, ErrUnknown) {
				t.Errorf("propose: %v, want ErrUnknown", err)
			}
		}
		eventually(t, func() error {
			if s := m.raft.State(); s != hraft.Shutdown {
				return fmt.Errorf("hraft is a %s", s)
			}
			return nil
		})
		release()
		if err := receive(t, stopped); err != nil {
			t.Fatalf("shutdown: %v", err)
		}
	}
}

func TestShutdown_LosesNoProposalUnderLoad(t *testing.T) {
	c := steadyVoters(t)
	outcomes := &callerLog{refused: map[string]bool{}}
	stop := c.load(t, outcomes)
	leader := c.leader()
	c.others(leader.config.Member)[0].write(t, "under load")
	leader.stop(t)
	delete(c.members, leader.config.Member)
	c.others(0)[0].write(t, "goes on")
	stop()
	c.agree(t)
	outcomes.check(t, c.others(0)[0].state)
	if outcomes.unknown > 0 {
		t.Errorf("%d proposals have an unknown outcome", outcomes.unknown)
	}
}

// A stopping follower still knows the leader, but cannot reach it: who repeats a
// request would do so without a pause.
func TestShutdown_EndsRepeatedRequests(t *testing.T) {
	c := threeVoters(t)
	m := c.others(c.leader().config.Member)[0]
	m.halt()
	if _, err := m.awaitLeader(timeout(t)); !errors.Is(err, ErrStopped) {
		t.Errorf("%v, want ErrStopped", err)
	}
}

// unclosableLog is a store whose Close waits for a read from a disk that hangs.
type unclosableLog struct {
	logstore.Store
	release chan struct{}
}

func (s unclosableLog) Close() error {
	<-s.release
	return s.Store.Close()
}

func TestShutdown_GivesUpOnALogThatDoesNotClose(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	t.Cleanup(func() { close(release) }) // after the directory is removed
	m := open(t, t.TempDir(), func(c *Config) {
		c.faults.log = func(s logstore.Store) logstore.Store { return unclosableLog{s, release} }
	})
	stopped := make(chan error, 1)
	go func() { stopped <- m.Shutdown(t.Context()) }()
	if receive(t, stopped) == nil {
		t.Error("Shutdown reports success, and the log is open")
	}
	m.stopErr = nil // for the cleanup
}
