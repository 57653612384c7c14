// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"testing"
)

func TestChangeInTerm_IsNeitherForwardedNorMadeInALaterTerm(t *testing.T) {
	c := steadyVoters(t)
	c.join(4)
	first := c.leader()
	own := first.Status()
	follower := c.others(own.Member)[0]
	refused := func(when string) {
		t.Helper()
		if err := first.PromoteInTerm(timeout(t), own.Term, 4); !errors.Is(err, ErrNoLeader) {
			t.Errorf("a promotion %s: %v", when, err)
		}
		if err := first.RemoveInTerm(timeout(t), own.Term, 4); !errors.Is(err, ErrNoLeader) {
			t.Errorf("a removal %s: %v", when, err)
		}
	}
	eventually(t, func() error { return first.TransferLeadership(timeout(t), follower.Status().Member) })
	refused("under another leader")
	eventually(t, func() error { return follower.TransferLeadership(timeout(t), own.Member) })
	refused("in a later leadership")

	eventually(t, func() error { return first.PromoteInTerm(timeout(t), first.Status().Term, 4) })
	eventually(t, func() error { return first.RemoveInTerm(timeout(t), first.Status().Term, 4) })
	if members := first.Members(); len(members) != 3 {
		t.Errorf("the members are %v", members)
	}
}
