// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"net"
	"testing"
	"time"
)

func TestEventQuota_KeepsRoomForOtherUsers(t *testing.T) {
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

func TestCloseStalledWatchers_SparesReadersAndTheGateway(t *testing.T) {
	a := newController()
	connect := func(gateway bool) *Conn {
		c := &Conn{Conn: new(fakeConn), Peer: &Peer{usage: a.newUsage(&a.network, 1), gateway: gateway}}
		a.AddConn(c)
		for range 3 {
			a.events.force(c.Peer, 1<<30)
		}
		c.Peer.usage.events.progress.Store(0)
		return c
	}
	reader, gateway, stalled := connect(false), connect(true), connect(false)
	if _, err := reader.Write([]byte{0}); err != nil {
		t.Fatal(err)
	}
	a.Claim(a.user(""), 1<<20, nil)
	a.CloseStalledWatchers(time.Hour)
	for _, c := range []*Conn{reader, gateway, stalled} {
		if closed := c.Conn.(*fakeConn).closed; closed != (c == stalled) {
			t.Errorf("closed: %t; reader: %t, gateway: %t", closed, c == reader, c == gateway)
		}
	}
}

// fakeConn accepts every write.
type fakeConn struct {
	net.Conn
	closed bool
}

func (c *fakeConn) Write(b []byte) (int, error) { return len(b), nil }

func (c *fakeConn) Close() error { c.closed = true; return nil }
