// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
)

const poolBytes, callBytes = 1 << 20, 1000

func newCall(t *testing.T) (*Budget, *Call) {
	b := New(Limits{Most: Bytes{Requests: poolBytes}, Total: poolBytes})
	c := BeginCall(t.Context(), b.Connect(User{}), Small, callBytes)
	t.Cleanup(func() {
		c.End()
		if b.Used() != (Bytes{}) {
			t.Errorf("%v are used after the end", b.Used())
		}
	})
	return b, c
}

func TestCall_CountsRequestsAndResponsesBeyondItsFixedCost(t *testing.T) {
	b, c := newCall(t)
	const size = 15_000
	for i, step := range []struct {
		do   func() error
		want int64
	}{
		{func() error { return c.Data(grpcMessage(10, 10)) }, 0},
		{func() error { return c.Data(grpcMessage(size, size)) }, 20 + size - FreeBytes},
		{func() error { c.Received(10); c.Received(size); return nil }, 0},
		{func() error { c.Force(size); return nil }, size - FreeBytes},
	} {
		if err := step.do(); err != nil || b.Used()[Requests] != callBytes+step.want {
			t.Errorf("step %d: %v, with %v used", i, err, b.Used())
		}
	}
}

// gRPC holds what has arrived until it has written the trailers.
func TestCall_RefusedRequestStopsItsConnectionUntilItHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, c := newCall(t)
		read := make(chan error, 1)
		go func() {
			read <- errors.Join(c.Data(grpcMessage(poolBytes, poolBytes/2)), c.Data(make([]byte, poolBytes/2)))
		}()
		if err := c.Receive(func() error { <-t.Context().Done(); return io.EOF }); !errors.Is(err, ErrNoRoom) {
			t.Errorf("got %v", err)
		}
		synctest.Wait()
		if len(read) > 0 || b.Used()[Requests] < poolBytes/2-FreeBytes {
			t.Errorf("the connection reads on, or only %v are counted", b.Used())
		}
		c.End()
		if <-read != nil {
			t.Error("the connection was closed")
		}
	})
}

func TestCall_BacklogWaitsForItsHandlerAndThenClosesTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, c := newCall(t)
		message, read := grpcMessage(poolBytes/2, poolBytes/2), make(chan error)
		go func() {
			for range 3 {
				read <- c.Data(message)
			}
		}()
		<-read
		synctest.Wait()
		c.Received(poolBytes / 2)
		if second, third := <-read, <-read; second != nil || !errors.Is(third, ErrStalled) {
			t.Errorf("got %v and %v", second, third)
		}
	})
}
