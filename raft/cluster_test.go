// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"
)

// cluster is several members in a test network, numbered from 1.
type cluster struct {
	*testNetwork
	t       testing.TB
	dir     string
	with    func(*Config)
	members map[uint64]*member
}

func newCluster(t testing.TB) *cluster {
	if t, ok := t.(*testing.T); ok {
		t.Parallel()
	}
	return &cluster{testNetwork: newTestNetwork(), t: t, dir: t.TempDir(), members: map[uint64]*member{}}
}

// threeVoters returns a cluster of three voters. On a busy machine its leader may
// change at any time.
func threeVoters(t testing.TB) *cluster {
	t.Helper()
	c := newCluster(t)
	c.startVoters()
	return c
}

// steadyVoters returns a cluster of three voters that member 1 leads until it is
// stopped or told otherwise.
func steadyVoters(t testing.TB) *cluster {
	t.Helper()
	c := newCluster(t)
	c.with = steady
	c.startVoters()
	return c
}

// steady keeps the leader on a busy machine.
func steady(o *Config) { o.ElectionTimeout = 20 * time.Second }

func (c *cluster) startVoters() {
	c.t.Helper()
	c.start(1)
	for id := uint64(2); id <= 3; id++ {
		c.join(id)
		c.promote(id)
	}
}

func address(id uint64) string { return fmt.Sprintf("member-%d", id) }

func (c *cluster) start(id uint64, with ...func(*Config)) *member {
	c.t.Helper()
	m, err := c.tryStart(id, with...)
	if err != nil {
		c.t.Fatal(err)
	}
	return m
}

func (c *cluster) tryStart(id uint64, with ...func(*Config)) (*member, error) {
	dir := filepath.Join(c.dir, address(id))
	all := append([]func(*Config){func(o *Config) {
		o.Member, o.Bootstrap = id, id == 1
		o.Address = address(id)
		o.ElectionTimeout = testElectionTimeout
		if c.with != nil {
			c.with(o)
		}
	}}, with...)
	var h *endpoint
	m, err := tryOpen(c.t, dir, append(all, func(o *Config) {
		h = c.listen(id, o.Address)
		o.Network = h
	})...)
	if err != nil {
		return nil, err
	}
	h.serve(m.Node)
	c.members[id] = m
	c.t.Cleanup(func() { m.stop(c.t) })
	return m, nil
}

// join starts a member and adds it as a learner.
func (c *cluster) join(id uint64) *member {
	c.t.Helper()
	m := c.start(id)
	err := c.members[1].AddLearner(timeout(c.t), id, address(id))
	for errors.Is(err, ErrUnknown) { // on a busy machine the leader may have changed
		if err = c.members[1].AddLearner(timeout(c.t), id, address(id)); errors.Is(err, ErrWrongMember) {
			return m // the first attempt succeeded
		}
	}
	if err != nil {
		c.t.Fatalf("add learner %d: %v", id, err)
	}
	return m
}

func (c *cluster) promote(id uint64) {
	c.t.Helper()
	unknown := false
	eventually(c.t, func() error {
		err := c.members[1].Promote(timeout(c.t), id)
		if unknown && errors.Is(err, ErrWrongMember) {
			return nil // an earlier attempt succeeded
		}
		unknown = unknown || errors.Is(err, ErrUnknown) // on a busy machine the leader may have changed
		return err
	})
}

// kill stops a member without a leadership transfer.
func (c *cluster) kill(id uint64) {
	c.t.Helper()
	c.isolate(id, c.ids(), true)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := c.members[id].Shutdown(ctx); err != nil {
		c.t.Errorf("kill %d: %v", id, err)
	}
	delete(c.members, id)
	c.isolate(id, append(c.ids(), id), false)
}

func (c *cluster) ids() []uint64 {
	var ids []uint64
	for id := range c.members {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// leader waits until all members know the same leader.
func (c *cluster) leader() *member {
	c.t.Helper()
	var found *member
	eventually(c.t, func() error {
		leaders := map[uint64]bool{}
		for _, m := range c.members {
			leaders[m.Status().Leader] = true
		}
		for id := range leaders {
			found = c.members[id]
			if found != nil && len(leaders) == 1 {
				return nil
			}
		}
		return fmt.Errorf("leaders are %v", leaders)
	})
	return found
}

// others returns all members but one, in order.
func (c *cluster) others(than uint64) []*member {
	var others []*member
	for _, id := range c.ids() {
		if id != than {
			others = append(others, c.members[id])
		}
	}
	return others
}

// agree checks that all members have applied the same commands.
func (c *cluster) agree(t testing.TB, want ...string) {
	t.Helper()
	var first []string
	for i, m := range c.others(0) {
		m.sync(t)
		lines := m.state.commands()
		if i == 0 {
			first = lines
		}
		if !slices.Equal(lines, first) {
			t.Errorf("member %d holds %d commands, another %d, or in another order", m.config.Member, len(lines), len(first))
		}
		for _, line := range want {
			if !slices.Contains(lines, line) {
				t.Errorf("member %d lacks %q", m.config.Member, line)
			}
		}
	}
}

// load proposes at all members until stop is called, and notes the outcomes.
func (c *cluster) load(t *testing.T, outcomes *callerLog) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	for id, m := range c.members {
		for caller := range 3 {
			callers.Go(func() {
				for i := 0; ctx.Err() == nil; i++ {
					line := fmt.Sprintf("%d-%d-%d", id, caller, i)
					_, err := m.Propose(timeout(t), []byte(line))
					outcomes.note(line, err)
					if errors.Is(err, ErrStopped) {
						return
					}
				}
			})
		}
	}
	return func() { cancel(); callers.Wait() }
}
