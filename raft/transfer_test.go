// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/raft/internal/transport"
)

func TestLeadershipTransfer_LosesNoProposal(t *testing.T) {
	c := steadyVoters(t)
	c.leader()
	outcomes := &callerLog{refused: map[string]bool{}}
	stop := c.load(t, outcomes)
	for round := range 3 {
		for to := range uint64(3) {
			at := c.members[(to+uint64(round))%3+1]
			eventually(t, func() error { return at.TransferLeadership(timeout(t), to+1) })
			if got := at.Status().Leader; got != to+1 {
				t.Errorf("leader %d after a transfer to %d", got, to+1)
			}
		}
	}
	stop()
	c.agree(t)
	outcomes.check(t, c.members[1].state)
	if outcomes.unknown > 0 || len(outcomes.refused) > 0 {
		t.Errorf("%d proposals have an unknown outcome, %d were refused, want none", outcomes.unknown, len(outcomes.refused))
	}
}

// The leader has idle streams to the previous process of the restarted member,
// and finds each of them broken only when it uses it.
func TestLeadershipTransfer_ToARestartedMember(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	heir := c.others(leader.config.Member)[0].config.Member
	for range transport.StreamPool { // fill both pools with idle streams
		for _, to := range []uint64{heir, leader.config.Member} {
			eventually(t, func() error { return leader.TransferLeadership(timeout(t), to) })
		}
	}
	c.kill(heir)
	c.start(heir)
	leader.write(t, "x")
	c.agree(t, "x")
	if err := leader.TransferLeadership(timeout(t), heir); err != nil {
		t.Error(err)
	}
}

func TestLeadershipTransfer_RefusesANonVoter(t *testing.T) {
	c := steadyVoters(t)
	c.join(4)
	leader := c.leader()
	for _, to := range []uint64{4, 9} {
		if err := leader.TransferLeadership(timeout(t), to); !errors.Is(err, ErrWrongMember) {
			t.Errorf("transfer to %d: %v, want ErrWrongMember", to, err)
		}
	}
	leader.write(t, "goes on")
	if err := leader.TransferLeadership(timeout(t), leader.config.Member); err != nil {
		t.Errorf("transfer to the leader itself: %v", err)
	}
}

// hraft's own transfer would refuse all proposals after the second attempt.
func TestLeadershipTransfer_ToAMemberWhoseDiskHangs(t *testing.T) {
	c, disks := newSlowDiskCluster(t, func(o *Config) { o.ElectionTimeout = 2 * time.Second }) // each attempt takes that long
	leader := c.leader()
	leader.write(t, "before")
	successor := c.others(leader.config.Member)[0].config.Member
	hang := make(chan struct{})
	release := sync.OnceFunc(func() { disks[successor].set(nil, 0); close(hang) })
	defer release()
	disks[successor].set(hang, 0)
	leader.write(t, "the successor's disk hangs over this")
	for range 3 {
		if err := leader.TransferLeadership(timeout(t), successor); !errors.Is(err, ErrNoLeader) {
			t.Errorf("transfer: %v, want ErrNoLeader", err)
		}
		if got := leader.Status().Leader; got != leader.config.Member {
			t.Fatalf("leader %d after a failed transfer, want %d", got, leader.config.Member)
		}
		leader.write(t, "the others go on")
	}
	release()
	c.agree(t, "the others go on")
	eventually(t, func() error { return leader.TransferLeadership(timeout(t), successor) })
	leader.write(t, "after")
	c.agree(t, "after")
}
