// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
)

func TestClaim_KeepsRoomForOtherUsers(t *testing.T) {
	a := newController()
	claim := func(user string) bool {
		_, granted := a.Claim(a.user(user), 2<<20, nil)
		return granted
	}
	for claim("alice") {
	}
	if !claim("bob") {
		t.Error("one user has left no room for another")
	}
}

func TestCloseStalled_SparesReadersAndTheGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newController()
		reader, gateway, stalled := a.connect(a.user("").Peer), a.connect(a.GatewayPeer(state.Identity{})), a.connect(a.user("").Peer)
		all := []*Conn{reader, gateway, stalled}
		for _, c := range all {
			c.Peer.usage.memory.Force(budget.Events, 1<<30)
		}
		a.Claim(a.user(""), 1<<20, nil)
		a.CloseStalled(time.Hour)
		time.Sleep(time.Hour)
		if _, err := reader.Write([]byte{0}); err != nil {
			t.Fatal(err)
		}
		a.CloseStalled(time.Hour)
		for _, c := range all {
			if closed := c.Conn.(*fakeConn).closed; closed != (c == stalled) {
				t.Errorf("closed: %t; reader: %t, gateway: %t", closed, c == reader, c == gateway)
			}
		}
	})
}
