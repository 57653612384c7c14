// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

func withOtherVoters(c *Config) { c.faults.soleVoter = func() bool { return false } }

func TestReadIndex_WaitsForApplying(t *testing.T) {
	for name, with := range map[string]func(*Config){"alone": func(*Config) {}, "asking others": withOtherVoters} {
		t.Run(name, func(t *testing.T) {
			m := open(t, t.TempDir(), with)
			m.sync(t)
			entered, release := m.state.block()
			defer release()
			written := make(chan error, 1)
			go func() {
				_, err := m.Propose(timeout(t), []byte("slow"))
				written <- err
			}()
			receive(t, entered) // the command is committed, and not applied
			synced := make(chan error, 1)
			go func() {
				err := m.AwaitReadIndex(timeout(t))
				if err == nil && !slices.Contains(m.state.commands(), "slow") {
					err = errors.New("the committed command was not there after the read index")
				}
				synced <- err
			}()
			eventually(t, func() error {
				if len(synced) > 0 || m.progress.waiterCount.Load() > 0 {
					return nil
				}
				return errors.New("nobody waits for the command to be applied")
			})
			release()
			if err := errors.Join(<-synced, <-written); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestReadIndex_SeesAcknowledgedWrites(t *testing.T) {
	for name, with := range map[string]func(*Config){"alone": func(*Config) {}, "asking others": withOtherVoters} {
		t.Run(name, func(t *testing.T) {
			m := open(t, t.TempDir(), with)
			var callers sync.WaitGroup
			for i := range 20 {
				callers.Go(func() {
					for j := range 10 {
						line := fmt.Sprintf("%d-%d", i, j)
						if _, err := m.Propose(timeout(t), []byte(line)); err != nil {
							t.Errorf("propose: %v", err)
							return
						}
						if err := m.AwaitReadIndex(timeout(t)); err != nil {
							t.Errorf("sync: %v", err)
							return
						}
						if !slices.Contains(m.state.commands(), line) {
							t.Errorf("%q was acknowledged but is not there after the read index", line)
						}
					}
				})
			}
			callers.Wait()
		})
	}
}

func TestReadIndex_SeesWritesOfAllMembers(t *testing.T) {
	c := threeVoters(t)
	c.join(4) // as a learner
	for i := range 40 {
		from, to := c.members[uint64(i%4+1)], c.members[uint64(i/2%4+1)]
		line := fmt.Sprint(i)
		from.write(t, line)
		to.sync(t)
		if !slices.Contains(to.state.commands(), line) {
			t.Errorf("member %d does not see after the read index what member %d acknowledged", to.config.Member, from.config.Member)
		}
	}
}

// The machine has lost its state, so the log must be applied again: a read
// before a barrier of the new term would see too little.
func TestReadIndex_AfterARestart(t *testing.T) {
	dir := t.TempDir()
	m := open(t, dir)
	for i := range 50 {
		m.write(t, fmt.Sprint(i))
	}
	m.stop(t)
	again := open(t, dir)
	again.sync(t)
	if got := len(again.state.commands()); got != 50 {
		t.Fatalf("%d commands after the read index, want 50", got)
	}
}

// A leader that does not know yet that it was deposed must not serve reads,
// neither its own nor those of its last follower.
func TestReadIndex_FailsAtADeposedLeader(t *testing.T) {
	c := threeVoters(t)
	old := c.leader()
	others := c.others(old.config.Member)
	follower, cutOff := others[0], others[1]
	follower.sync(t)
	// The old leader keeps one follower that receives its messages, and loses
	// the majority.
	c.isolate(old.config.Member, []uint64{cutOff.config.Member}, true)
	c.setCut(follower.config.Member, old.config.Member, true) // responses are lost
	ctx, cancel := context.WithTimeout(t.Context(), 2*testElectionTimeout)
	defer cancel()
	for _, m := range []*member{old, follower} {
		if err := m.AwaitReadIndex(ctx); err == nil {
			t.Errorf("member %d synced with a leader that no majority has confirmed", m.config.Member)
		}
	}
	c.setCut(follower.config.Member, old.config.Member, false)
	c.isolate(old.config.Member, []uint64{cutOff.config.Member}, false)
	c.leader().write(t, "x")
	c.agree(t, "x")
}

func TestReadIndex_EndsWithItsContext(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	electionsOf(m) <- false // as hraft does after a lost election
	eventually(t, func() error {
		if l, _ := m.leadership.current(); l != nil {
			return errors.New("still leads")
		}
		return nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := m.AwaitReadIndex(ctx); !errors.Is(err, ErrNoLeader) || !errors.Is(err, context.Canceled) {
		t.Errorf("sync: %v, want ErrNoLeader and the context's error", err)
	}
	if _, err := m.Propose(ctx, []byte("x")); !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrNoLeader", err)
	}
}

// A voter that calls in the leader's term forms a majority with it, of three.
// Other callers do not count.
func TestReadIndex_TrustsAVoterInTheSameTerm(t *testing.T) {
	c := steadyVoters(t)
	c.join(4) // as a learner
	leader := c.leader()
	leader.write(t, "x")
	leader.sync(t)
	l, _ := leader.leadership.current()
	voter := c.others(leader.config.Member)[0].config.Member
	for name, ask := range map[string]struct {
		from uint64
		body []byte
		want bool
	}{
		"a voter in the term":     {voter, storage.EncodeNumber(l.term), true},
		"a voter of an older one": {voter, storage.EncodeNumber(l.term - 1), false},
		"a voter of a newer one":  {voter, storage.EncodeNumber(l.term + 1), false},
		"one who does not say":    {voter, nil, false},
		"a learner":               {4, storage.EncodeNumber(l.term), false},
		"an unknown member":       {9, storage.EncodeNumber(l.term), false},
		"the leader itself":       {leader.config.Member, storage.EncodeNumber(l.term), false},
	} {
		index, ok := leader.reads.readIndexFor(l, ask.from, ask.body)
		if ok != ask.want || ok && index < leader.Status().Applied {
			t.Errorf("%s: index %d, %v; want %v and at least %d", name, index, ok, ask.want, leader.Status().Applied)
		}
	}
	c.promote(4)
	c.join(5)
	c.promote(5)
	if _, ok := leader.reads.readIndexFor(l, voter, storage.EncodeNumber(l.term)); ok {
		t.Error("two of five voters are taken for a majority")
	}
}

// The leader asks another voter when the first does not respond.
func TestConfirmTerm_AsksOthersWhenAVoterIsDown(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	l, _ := leader.leadership.current()
	for _, m := range c.others(leader.config.Member) {
		away := m.config.Member
		leader.reads.lastConfirmer.Store(away) // so that it is asked first
		c.isolate(away, c.ids(), true)
		if err := leader.reads.confirmTerm(timeout(t), l.term); err != nil {
			t.Errorf("without member %d: %v", away, err)
		}
		if leader.reads.lastConfirmer.Load() == away {
			t.Error("the voter that did not answer is asked first again")
		}
		c.isolate(away, c.ids(), false)
	}
}

// The leader asks all voters before it gives up.
func TestConfirmTerm_NeedsAMajority(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	l, _ := leader.leadership.current()
	voters, agree, others := leader.reads.countVoters(l.term, 0)
	if voters != 3 || agree != 1 || len(others) != 2 || slices.Contains(others, leader.config.Member) {
		t.Fatalf("%d voters, %d agree, others %v", voters, agree, others)
	}
	if _, agree, _ := leader.reads.countVoters(l.term+1, 0); agree != 0 && leader.raft.State() == hraft.Leader {
		t.Error("it leads in another term")
	}
	c.isolate(leader.config.Member, c.ids(), true)
	defer c.isolate(leader.config.Member, c.ids(), false)
	if err := leader.reads.confirmTerm(timeout(t), l.term); !errors.Is(err, ErrNoLeader) {
		t.Errorf("confirmed by nobody: %v", err)
	}
}

func TestConfirmTerm_RefusesAnOlderTerm(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	leader.sync(t)
	l, _ := leader.leadership.current()
	if err := leader.reads.confirmTerm(timeout(t), l.term); err != nil {
		t.Errorf("term %d not confirmed: %v", l.term, err)
	}
	if err := leader.reads.confirmTerm(timeout(t), l.term-1); !errors.Is(err, ErrNoLeader) {
		t.Errorf("an older term confirmed: %v", err)
	}
}

func TestReadBatches_ShareOneRequest(t *testing.T) {
	r := newReadBatches()
	stop := make(chan struct{})
	asked, response := make(chan struct{}), make(chan error)
	var work sync.WaitGroup
	work.Go(func() {
		r.serve(stop, func() (readPoint, error) { asked <- struct{}{}; return readPoint{index: 10}, <-response })
	})
	defer func() { close(stop); work.Wait() }()

	first := r.join()
	receive(t, asked)
	second := r.join()
	if second == first {
		t.Fatal("a reader joined a request that had begun: its index may be too old")
	}
	for range 100 {
		if r.join() != second {
			t.Fatal("readers that could share a request did not")
		}
	}
	response <- nil
	receive(t, first.done)
	receive(t, asked)
	response <- ErrNoLeader
	receive(t, second.done)
	if first.err != nil || first.point.index != 10 {
		t.Errorf("first batch: index %d, err %v", first.point.index, first.err)
	}
	if !errors.Is(second.err, ErrNoLeader) {
		t.Errorf("second batch: err %v, want ErrNoLeader", second.err)
	}
}

func TestConfirmLeadership_OnlyAtTheLeader(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	term := leader.Status().Term
	if err := leader.ConfirmLeadership(timeout(t), term); err != nil {
		t.Errorf("the leader: %v", err)
	}
	if err := leader.ConfirmLeadership(timeout(t), term-1); !errors.Is(err, ErrNoLeader) {
		t.Errorf("the leader, of another term: %v, want ErrNoLeader", err)
	}
	if err := c.others(leader.config.Member)[0].ConfirmLeadership(timeout(t), term); !errors.Is(err, ErrNoLeader) {
		t.Errorf("a follower: %v, want ErrNoLeader", err)
	}
	c.isolate(leader.config.Member, c.ids(), true)
	if err := leader.ConfirmLeadership(timeout(t), term); !errors.Is(err, ErrNoLeader) { // it believes still that it leads
		t.Errorf("a leader that is cut off: %v, want ErrNoLeader", err)
	}
}
