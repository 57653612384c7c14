// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"strings"
	"testing"
)

func awaitLacksSpace(t *testing.T, m *member, space Space, want bool) {
	t.Helper()
	eventually(t, func() error {
		m.SetSpace(space)
		if m.LacksSpace() != want {
			return errors.New("LacksSpace has not changed")
		}
		return nil
	})
}

// Nothing else would flush the state of a member that gets no entries.
func TestCheckRoom_RefusingMemberFlushesAndGoesOn(t *testing.T) {
	c := steadyVoters(t)
	m := c.others(c.leader().config.Member)[0]
	large := strings.Repeat("x", 1<<20)
	c.leader().write(t, "first"+large)
	c.agree(t)
	space := Space{Measured: true, Room: 4 << 20}
	m.SetSpace(space)
	c.leader().write(t, "second"+large)
	eventually(t, func() error {
		if !m.LacksSpace() {
			return errors.New("the member has refused nothing")
		}
		return nil
	})
	awaitLacksSpace(t, m, space, false)
	c.agree(t, "second"+large)
}

func TestLacksSpace_LastsUntilACheckpointFits(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	c.startVoters()
	leader := c.leader()
	m := c.others(leader.config.Member)[0]
	c.isolate(m.config.Member, c.ids(), true)
	truncateLog(t, leader, leader.Status().Last)
	full := Space{Measured: true}
	m.SetSpace(full)
	c.isolate(m.config.Member, c.ids(), false)
	awaitLacksSpace(t, m, full, true)
	awaitLacksSpace(t, m, Space{Measured: true, Room: 1 << 30}, false)
	c.agree(t)
}
