// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"fmt"
	"log/slog"
	"net"
	"testing"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func newController() *Controller {
	return New(LimitsFor(1<<30, 2), 2<<20, nil, slog.New(slog.DiscardHandler))
}

func (a *Controller) change(edit func(*Limits)) {
	l := a.Limits()
	edit(&l)
	a.SetLimits(l)
}

// connect returns an open connection of a peer.
func (a *Controller) connect(from *Peer) *Conn {
	c := &Conn{Conn: new(fakeConn), Peer: from}
	a.AddConn(c)
	return c
}

// fakeConn accepts every write.
type fakeConn struct {
	net.Conn
	closed bool
}

func (c *fakeConn) Write(b []byte) (int, error) { return len(b), nil }

func (c *fakeConn) Close() error { c.closed = true; return nil }

func (a *Controller) user(name string) *Caller {
	return &Caller{Peer: a.NetworkPeer(state.Identity{Name: name}, "")}
}

// expectReleased fails the test if reserved memory and slots are not released.
func (a *Controller) expectReleased(t *testing.T) {
	t.Helper()
	testprocess.Eventually(t, "everything is released", func() error {
		if s := a.Stats(); s != (Stats{FreeSlots: a.Limits().Slots}) {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}
