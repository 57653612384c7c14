// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func TestRoomReader_RefusesACheckpointThatDoesNotFit(t *testing.T) {
	const size = 1 << 20
	for name, c := range map[string]struct {
		space *Space
		want  error
	}{
		"no measurement":             {nil, nil},
		"enough room":                {&Space{Measured: true, Room: size}, nil},
		"too little":                 {&Space{Measured: true, Room: size / 2}, errCheckpointTooLarge},
		"within the margin":          {&Space{Measured: true, Room: size, Margin: size / 4}, errCheckpointTooLarge},
		"half of a full disk's room": {&Space{Measured: true, Room: 2 * size, Margin: 4 * size}, nil},
	} {
		var space logSpace
		if c.space != nil {
			space.measurement.Store(&measurement{Space: *c.space})
		}
		if _, err := io.Copy(io.Discard, &roomReader{from: bytes.NewReader(make([]byte, size)), space: &space}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestCheckRoom_RefusesEntriesThatDoNotFit(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		room, unflushed, unmeasured int64 // in MiB; the margin is 8
		dispensable                 bool
		bytes, accepted             int // of each request; how many of three
	}{
		"above the margin":              {room: 12, dispensable: true, bytes: mib, accepted: 3},
		"within the margin":             {room: 10, dispensable: true, bytes: mib},
		"within the margin, but needed": {room: 10, bytes: mib, accepted: 3},
		"no room to apply it":           {room: 4, bytes: mib},
		"a flush is due":                {room: 10, unflushed: 3, bytes: mib},
		"the measurement is old":        {room: 10, unmeasured: 2, bytes: mib},
		"deletes on a full disk":        {bytes: maxOverdraft * 2 / 5, accepted: 2},
		"deletes that others commit":    {dispensable: true, bytes: 1},
	} {
		log := &raftLog{store: hraft.NewInmemStore(), snapshot: func() position { return position{} }}
		log.sizes.add(1, 100*mib)
		log.sizes.add(2, c.unflushed*mib)
		log.setSpace(Space{Measured: true, Room: c.room * mib, Margin: 8 * mib, Dispensable: c.dispensable}, 1)
		log.sizes.add(3, c.unmeasured*mib)
		for i := range 3 {
			err := log.checkRoom(&hraft.AppendEntriesRequest{Entries: []*hraft.Log{{Data: make([]byte, c.bytes)}}})
			if refused := i >= c.accepted; errors.Is(err, errNoRoom) != refused || log.space.refusing.Load() != refused {
				t.Errorf("%s: request %d: %v; want %d accepted", name, i+1, err, c.accepted)
			}
		}
	}
}

func awaitLacksSpace(t *testing.T, m *member, space Space, want bool) {
	t.Helper()
	eventually(t, func() error {
		if m.SetSpace(space); m.LacksSpace() != want {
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
