// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// expiringNetwork opens connections that can expire, and can delay or refuse
// the next one.
type expiringNetwork struct {
	Network
	opened []*expiringTestConn
	wait   chan error // if set, the result of the next Dial
	ended  chan struct{}
}

type expiringTestConn struct {
	net.Conn
	expired, closed atomic.Bool
}

func (a *expiringTestConn) Expiring() bool { return a.expired.Load() }

func (a *expiringTestConn) Close() error { a.closed.Store(true); return a.Conn.Close() }

func (n *expiringNetwork) Dial(context.Context, uint64, string) (net.Conn, error) {
	if n.wait != nil {
		select {
		case err := <-n.wait:
			if err != nil {
				return nil, err
			}
		case <-n.ended:
			return nil, net.ErrClosed
		}
	}
	near, _ := net.Pipe()
	n.opened = append(n.opened, &expiringTestConn{Conn: near})
	return n.opened[len(n.opened)-1], nil
}

func (n *expiringNetwork) Close() error { close(n.ended); return nil }

func TestStreams_UseAnExpiringOneUntilItIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &expiringNetwork{ended: make(chan struct{})}
		s := newStreams(n, "1")
		uses := func(want int) {
			t.Helper()
			used, err := s.acquire("2@there", time.Second)
			if err != nil {
				t.Fatal(err)
			}
			if got := used.Conn.(trackedConn).Conn; got != net.Conn(n.opened[want]) {
				t.Errorf("another stream is used than no. %d", want)
			}
			s.release("2@there", used)
			synctest.Wait()
		}
		uses(0)
		n.wait = make(chan error)
		n.opened[0].expired.Store(true)
		uses(0)
		uses(0)
		n.wait <- errors.New("not reached")
		synctest.Wait()
		uses(0)
		if n.opened[0].closed.Load() {
			t.Error("it was closed, and there is no other")
		}
		n.wait <- nil
		synctest.Wait()
		if !n.opened[0].closed.Load() {
			t.Error("the old one is open beside the new one")
		}
		uses(1)
		uses(1)
		n.opened[1].expired.Store(true)
		uses(1) // its replacement is being opened when the streams are closed
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		for i, c := range n.opened {
			if !c.closed.Load() {
				t.Errorf("stream no. %d is left open", i)
			}
		}
	})
}
