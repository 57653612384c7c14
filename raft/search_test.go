// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"reflect"
	"testing"
)

func searchAt(addresses ...string) func(context.Context) []string {
	return func(context.Context) []string { return addresses }
}

func TestSearch_FindsMembersAtEachOthersAddresses(t *testing.T) {
	for name, test := range map[string]struct {
		voters uint64
		places map[uint64]uint64 // members that start, and whose address each gets
	}{
		"three rotate":             {3, map[uint64]uint64{1: 2, 2: 3, 3: 1}},
		"two swap and one is down": {3, map[uint64]uint64{1: 2, 2: 1}},
		"three of five":            {5, map[uint64]uint64{1: 4, 2: 5, 3: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			c := movingVoters(t, test.voters)
			c.killAll()
			for id, place := range test.places {
				c.startAt(id, address(place))
			}
			c.awaitAddresses()
			c.commit("after")
			c.agree(t, "before", "after")
		})
	}
}

// All know only the address of a learner, which cannot be elected.
func TestSearch_FollowsTheAddressesThatOthersKnow(t *testing.T) {
	c := movingVoters(t, 3)
	c.join(4)
	c.agree(t, "before")
	c.killAll()
	for id := uint64(1); id <= 4; id++ {
		c.startAt(id, fmt.Sprint("new-", id)).SearchAt(searchAt("nobody", "new-4"))
	}
	c.awaitAddresses()
	c.commit("after")
	c.agree(t, "before", "after")
}

// While the member was down, the others moved, and so did the leadership.
func TestSearch_FindsALeaderThatTheMemberDoesNotKnow(t *testing.T) {
	c := movingVoters(t, 3)
	c.kill(3)
	c.join(4)
	c.promote(4)
	c.killAll()
	for _, id := range []uint64{1, 2, 4} {
		c.startAt(id, fmt.Sprint("new-", id)).SearchAt(searchAt("new-1"))
	}
	c.awaitAddresses()
	eventually(t, func() error { return c.leader().TransferLeadership(timeout(t), 4) })
	c.startAt(3, "new-3").SearchAt(searchAt("new-1"))
	c.awaitAddresses()
}

// The majority has a leader before anybody searches at the third member's address, and
// the third member knows none of theirs.
func TestSearch_LeaderFindsAMemberThatMissedTheElection(t *testing.T) {
	for name, leads := range map[string]bool{"the leader has the address": true, "a follower has it": false} {
		t.Run(name, func(t *testing.T) {
			c := movingVoters(t, 3)
			c.killAll()
			c.startAt(1, "new-1")
			c.startAt(2, "new-2").SearchAt(searchAt("new-1"))
			c.awaitAddresses()
			told := c.leader()
			if !leads {
				told = c.others(told.config.Member)[0]
			}
			told.SearchAt(searchAt("new-1", "new-2", "new-3"))
			c.startAt(3, "new-3")
			c.awaitAddresses()
			c.commit("after")
			c.agree(t, "before", "after")
		})
	}
}

func FuzzLocation(f *testing.F) {
	f.Add(encodeLocation(location{7, "a:1", []string{"b:1", ""}}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		l, err := decodeLocation(raw)
		if err != nil {
			return
		}
		if again, err := decodeLocation(encodeLocation(l)); err != nil || !reflect.DeepEqual(l, again) {
			t.Errorf("%+v, then %+v, %v", l, again, err)
		}
	})
}
