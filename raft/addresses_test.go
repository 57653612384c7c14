// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/test/support/unraced"
)

// movingVoters returns a cluster of n voters whose addresses the test will change.
func movingVoters(t *testing.T, n uint64) *cluster {
	t.Helper()
	// hraft replaces a member's record under a lock when its address changes, and reads
	// the ID from it without the lock. The ID does not change.
	unraced.Skip(t, "a harmless data race in hraft")
	c := threeVoters(t)
	for id := uint64(4); id <= n; id++ {
		c.join(id)
		c.promote(id)
	}
	c.commit("before")
	c.agree(t, "before")
	return c
}

// commit proposes a command until it is acknowledged, whatever elections intervene.
func (c *cluster) commit(command string) {
	c.t.Helper()
	eventually(c.t, func() error {
		_, err := c.leader().Propose(timeout(c.t), []byte(command))
		return err
	})
}

func (c *cluster) killAll() {
	for _, id := range c.ids() {
		c.kill(id)
	}
}

func (c *cluster) startAt(id uint64, address string) *member {
	c.t.Helper()
	return c.start(id, func(o *Config) { o.Address = address })
}

// awaitAddresses waits until every configuration has the addresses of all running
// members.
func (c *cluster) awaitAddresses() {
	c.t.Helper()
	eventually(c.t, func() error {
		for _, at := range c.members {
			for id, m := range c.members {
				if s, _ := at.server(id); string(s.Address) != m.discovery.address() {
					return fmt.Errorf("member %s has %q for member %d, which is at %s", at.id, s.Address, id, m.discovery.address())
				}
			}
		}
		return nil
	})
}

func TestAddresses_SwappedBesideALeader(t *testing.T) {
	c := movingVoters(t, 5)
	c.kill(4)
	c.kill(5)
	c.startAt(4, address(5))
	c.startAt(5, address(4))
	c.awaitAddresses()
}

func TestAddresses_DisplacedMemberReturns(t *testing.T) {
	for _, returnsAt := range []string{address(3), "elsewhere"} {
		t.Run(returnsAt, func(t *testing.T) {
			c := movingVoters(t, 3)
			c.kill(2)
			c.kill(3)
			c.startAt(2, address(3)) // its vote is needed to displace member 3
			c.awaitAddresses()
			c.kill(2)
			c.startAt(2, address(2))
			c.awaitAddresses()
			c.commit("without it")
			c.startAt(3, returnsAt)
			c.awaitAddresses()
			c.agree(t, "without it")
		})
	}
}

func TestAddresses_NewMemberDisplacesOneThatIsDown(t *testing.T) {
	c := movingVoters(t, 3)
	c.kill(3)
	c.startAt(4, address(3))
	eventually(t, func() error {
		if _, added := c.members[1].server(4); added {
			return nil
		}
		return c.members[1].AddLearner(timeout(t), 4, address(3))
	})
	c.startAt(3, "elsewhere")
	c.awaitAddresses()
	c.agree(t, "before")
}

func TestAddresses_RunningHolderIsNotDisplaced(t *testing.T) {
	c := steadyVoters(t)
	if err := c.members[2].SetAddress(timeout(t), 2, address(3)); !errors.Is(err, ErrWrongMember) {
		t.Errorf("set: %v, want %v", err, ErrWrongMember)
	}
	if s, _ := c.members[1].server(3); string(s.Address) != address(3) {
		t.Errorf("the holder has the address %s", s.Address)
	}
}

// A process on a copy of a member's directory announces its own address.
func TestAddresses_CopyDoesNotReplaceARunningMember(t *testing.T) {
	c := steadyVoters(t)
	for _, original := range c.members {
		for _, m := range c.others(original.config.Member) {
			if err := m.discovery.handleAnnouncement(timeout(t), original.config.Member, "copy"); !errors.Is(err, ErrWrongMember) {
				t.Errorf("announced to %s: %v, want %v", m.id, err, ErrWrongMember)
			}
			if got := m.Members()[original.config.Member-1].Address; got != original.discovery.address() {
				t.Errorf("%s has %s for %s", m.id, got, original.id)
			}
		}
	}
}

func TestAnnouncedAddresses_ApplyUntilSupersededOrExpired(t *testing.T) {
	at := func(address hraft.ServerAddress) []hraft.Server { return []hraft.Server{{ID: "1", Address: address}} }
	for _, c := range []struct {
		name       string
		configured hraft.ServerAddress
		lifetime   time.Duration
		want       string
	}{
		{"unchanged", "old", time.Hour, "new"},
		{"displaced", "old#1", time.Hour, "new"},
		{"moved, and later back", "new", time.Hour, "old"},
		{"not repeated", "old", -1, "old"},
	} {
		var a announcedAddresses
		a.note(at("old")[0], "new")
		a.prune(at(c.configured), c.lifetime)
		if got := a.resolve("1", "old#1"); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
