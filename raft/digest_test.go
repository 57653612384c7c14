// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"
)

// divergingCluster is a cluster whose members have the digest 1, except for one from an
// index on.
type divergingCluster struct {
	*cluster
	member, from atomic.Uint64
}

func newDivergingCluster(t *testing.T, with func(*Config)) *divergingCluster {
	c := &divergingCluster{cluster: newCluster(t)}
	c.with = func(o *Config) {
		with(o)
		id := o.Member
		o.DigestAt = func(index uint64) (uint32, bool) {
			if c.member.Load() == id && index >= c.from.Load() {
				return 2, true
			}
			return 1, true
		}
	}
	c.startVoters()
	c.agree(t)
	return c
}

// diverge makes a member differ from the next entry on, and writes that.
func (c *divergingCluster) diverge(id uint64) {
	c.from.Store(c.leader().Status().Last + 1)
	c.member.Store(id)
	c.others(id)[0].write(c.t, "next")
}

// wantStopped checks that a member stops instead of serving a read, and that the others
// go on.
func (c *divergingCluster) wantStopped(id uint64) {
	c.t.Helper()
	m := c.members[id]
	if err := m.AwaitReadIndex(timeout(c.t)); !errors.Is(err, ErrDiverged) {
		c.t.Fatalf("read at the diverged member: %v, want %v", err, ErrDiverged)
	}
	if err := receive(c.t, m.fatal); !errors.Is(err, ErrDiverged) {
		c.t.Errorf("stopped with %v", err)
	}
	c.kill(id)
	c.others(id)[0].write(c.t, "last")
	c.agree(c.t, "last")
}

func TestDigest_StopsADivergedFollowerBeforeItServes(t *testing.T) {
	c := newDivergingCluster(t, steady)
	c.diverge(3)
	c.wantStopped(3)
}

func TestDigest_StopsADivergedLearnerBeforeItServes(t *testing.T) {
	c := newDivergingCluster(t, steady)
	c.join(4).sync(t)
	c.diverge(4)
	c.wantStopped(4)
}

// Its followers see a difference, too, and must not conclude that they are wrong.
func TestDigest_StopsADivergedLeaderAndNoFollower(t *testing.T) {
	c := newDivergingCluster(t, func(o *Config) { o.ElectionTimeout = time.Second })
	id := c.others(c.leader().config.Member)[0].config.Member
	c.diverge(id)
	eventually(t, func() error {
		if c.members[id].failed() != nil { // a regular comparison came first
			return nil
		}
		return c.others(id)[0].TransferLeadership(timeout(t), id)
	})
	for _, m := range c.others(id) {
		m.sync(t)
	}
	c.wantStopped(id)
}

func TestDigest_StopsADivergedMemberThatNobodyReads(t *testing.T) {
	c := newDivergingCluster(t, func(*Config) {})
	id := c.others(c.leader().config.Member)[0].config.Member
	c.diverge(id)
	eventually(t, func() error {
		if err := c.members[id].failed(); !errors.Is(err, ErrDiverged) {
			return fmt.Errorf("it has not stopped: %v", err)
		}
		return nil
	})
}

func TestDigest_StopsNobodyWithoutAMajority(t *testing.T) {
	c := newDivergingCluster(t, steady)
	c.kill(2)
	c.diverge(3)
	three := c.members[3]
	ctx, cancel := context.WithTimeout(t.Context(), testElectionTimeout)
	defer cancel()
	if err := three.AwaitReadIndex(ctx); err == nil {
		t.Error("a member that differs from the leader served a read")
	}
	for _, m := range c.members {
		if err := m.digests.compareDigests(m.Status().Applied); !errors.Is(err, ErrNoLeader) || m.failed() != nil {
			t.Errorf("member %s: %v; failed: %v", m.id, err, m.failed())
		}
	}
	if err := c.members[1].digests.confirmDigest(timeout(t), 0); !errors.Is(err, ErrNoLeader) {
		t.Errorf("the disputed leader would serve reads: %v", err)
	}
	if _, _, err := c.members[1].snapshots.openCheckpoint(); !errors.Is(err, errDisputed) {
		t.Errorf("a checkpoint of the disputed leader: %v, want %v", err, errDisputed)
	}
	c.start(2)
	c.wantStopped(3)
}

// Leases would expire while their renewals wait.
func TestDigest_DoesNotDelayConfirmLeadership(t *testing.T) {
	c := newDivergingCluster(t, steady)
	c.kill(2)
	one, three := c.members[1], c.members[3]
	_, release := one.state.block()
	defer release()
	eventually(t, func() error { return one.TransferLeadership(timeout(t), 3) })
	three.write(t, "which the follower does not apply")
	three.digests.disputed.Store(three.Status().Applied)
	if err := three.ConfirmLeadership(timeout(t), three.Status().Term); err != nil {
		t.Error(err)
	}
}

// The leader has been confirmed before, and learns of the difference from its followers.
func TestDigest_StopsALeaderThatDivergesLater(t *testing.T) {
	c := newDivergingCluster(t, steady)
	c.diverge(1)
	c.members[2].sync(t)
	c.members[3].sync(t)
	eventually(t, func() error {
		if c.members[1].digests.disputed.Load() == 0 {
			return errors.New("the leader knows of no difference")
		}
		return nil
	})
	if err := c.members[1].AwaitReadIndex(timeout(t)); !errors.Is(err, ErrDiverged) {
		t.Errorf("read at the leader: %v, want %v", err, ErrDiverged)
	}
}

// The receiver would have the same digest, and the two would outvote the healthy member.
func TestDigest_IsComparedBeforeACheckpointIsSent(t *testing.T) {
	c := newDivergingCluster(t, steady)
	c.kill(3)
	c.diverge(1)
	if _, _, err := c.members[1].snapshots.openCheckpoint(); !errors.Is(err, errDisputed) {
		t.Errorf("a checkpoint of the diverged leader: %v, want %v", err, errDisputed)
	}
}
