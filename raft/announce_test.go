// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/cleatd/cleat/test/support/unraced"
)

func TestAnnounce_ChangesTheAddress(t *testing.T) {
	unraced.Skip(t, "a harmless data race in hraft")
	c := threeVoters(t)
	moved := c.leader().config.Member
	c.kill(moved)
	c.leader().write(t, "without it")
	c.start(moved, func(o *Config) { o.Address = "elsewhere" })
	c.agree(t, "without it")
	eventually(t, func() error {
		for _, m := range c.members {
			if got := m.Members()[moved-1].Address; got != "elsewhere" {
				return fmt.Errorf("member %d has the address %s", m.config.Member, got)
			}
		}
		return nil
	})
}

// Two of three members must commit the new address, and one of the two is the
// member that moved. It lacks an entry, so only the other can become the
// leader.
func TestAnnounce_LetsAMovedVoterVote(t *testing.T) {
	unraced.Skip(t, "a harmless data race in hraft")
	c := threeVoters(t)
	moved := c.others(c.leader().config.Member)[0].config.Member
	c.kill(moved)
	c.leader().write(t, "before")
	c.agree(t, "before")
	stays := c.ids()
	for _, id := range stays {
		c.kill(id)
	}
	c.start(moved, func(o *Config) { o.Address = "elsewhere" })
	c.start(stays[0])
	c.members[stays[0]].write(t, "after")
	c.agree(t, "before", "after")
}

func TestAnnounce_BySoleVoter(t *testing.T) {
	c := newCluster(t)
	c.start(1)
	c.leader()
	c.kill(1)
	m := c.start(1, func(o *Config) { o.Address = "elsewhere" })
	eventually(t, func() error {
		if got := m.Members()[0].Address; got != "elsewhere" {
			return errors.New(got)
		}
		return nil
	})
}

// The leader cannot tell a removed member from one that its directory is too old to know.
func TestAnnounce_ReportsNoRemoval(t *testing.T) {
	c := threeVoters(t)
	leader := c.leader()
	away := c.others(leader.config.Member)[0].config.Member
	c.kill(away)
	if err := leader.Remove(timeout(t), away); err != nil {
		t.Fatal(err)
	}
	c.kill(leader.config.Member) // otherwise it still sends entries to the removed member
	c.start(leader.config.Member)
	leader = c.leader()
	m := c.start(away, func(o *Config) { o.Removed = func() { t.Error("it believes a removal that it has not applied") } })
	if _, err := m.call(timeout(t), leader.config.Member, callAnnounce, []byte(m.discovery.address())); err != nil {
		t.Errorf("the announcement is refused: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*testElectionTimeout)
	defer cancel()
	if _, err := m.Propose(ctx, []byte("x")); err == nil {
		t.Error("a removed member's command was carried out")
	}
	delete(c.members, away)
	c.leader().write(t, "y")
	c.agree(t, "y")
}
