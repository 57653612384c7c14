// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"encoding/binary"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/daemon/api/budget"
)

func TestBudget_LaterReadsDoNotOvertakeAWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(128 << 20)
		a, limit := b.connect("alice"), budget.Large.Most(b.pools.Size(budget.Responses))
		a.Force(budget.Responses, limit/2)
		waiter, _ := a.Claim(budget.Responses, budget.Large, limit, nil)
		defer waiter.Release()
		for _, c := range []struct {
			name           string
			memory         *budget.Account
			size, reserved int64
			read, passes   bool
		}{
			{"a large read", a, limit / 8, 0, true, false},
			{"a small read", a, smallResponseBytes, 0, true, true},
			{"a read of medium size", a, 200 << 10, 0, true, true},
			{"a read that has grown since its turn", a, limit / 8, limit / 16, true, true},
			{"a write", a, limit / 8, 0, false, true},
			{"a read of another connection", b.connect("alice"), limit / 8, 0, true, true},
		} {
			memory := c.memory.Part()
			memory.Force(budget.Responses, c.reserved)
			ctx, d := newDownload(t.Context(), memory, b.pools.Limits(), true, c.reserved, func() bool { return c.read })
			_ = d.Data(binary.BigEndian.AppendUint32([]byte{0}, uint32(c.size))) // it reports through ctx
			if passes := ctx.Err() == nil; passes != c.passes {
				t.Errorf("%s passes: %t", c.name, passes)
			}
			d.close()
			memory.Close()
		}
	})
}

func TestBudget_HistoryWaitsForItsEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, events := NewBudget(smallMemory), &watchResponse{fields: make([]byte, smallMemory)}
		r := &historyReader{stream: &watchStream{down: startWatchCall(t, b, b.connect("alice"))}}
		others := b.fill(budget.Events, budget.Large)
		if r.admit(events) {
			t.Fatal("events are admitted without memory")
		}
		others.Close()
		<-r.claim.Granted()
		b.fill(budget.Events, budget.Large)
		if !r.admit(events) {
			t.Error("the events have lost their reservation")
		}
	})
}
