// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
)

func TestDelay_LeavesRoomForOtherClientsAndRequests(t *testing.T) {
	a := New(LimitsFor(256<<20, 2), 2<<20, nil, slog.New(slog.DiscardHandler))
	var ends []func()
	flood := func(role, user string) (waiting int) {
		c := &Caller{Peer: a.NetworkPeer(state.Identity{Name: user}, "10.0.0.1:1")}
		for ; ; waiting++ {
			end, ok := c.Delay(role, 100)
			if !ok {
				return waiting
			}
			ends = append(ends, end)
		}
	}
	if first, second := flood("shop", "a"), flood("shop", "b"); first < 500 || second == 0 {
		t.Errorf("two users of a role have %d and %d waiting writes", first, second)
	}
	for team := range 8 {
		if flood(fmt.Sprint(team), fmt.Sprint(team)) == 0 {
			t.Errorf("no write of team %d may wait", team)
		}
	}
	if held, pool := int64(len(ends)*callBytes), a.memory.Size(budget.Requests); held > pool/2 {
		t.Errorf("waiting writes hold %d of %d bytes", held, pool)
	}
	for _, end := range ends {
		end()
	}
	if a.delayed.total != 0 || len(a.delayed.held) != 0 {
		t.Errorf("%d bytes of %d holders are left", a.delayed.total, len(a.delayed.held))
	}
}
