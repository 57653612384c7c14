// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"testing"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

func TestBacklog_WaitsForItsOwnClientWhenNoMemoryIsSpare(t *testing.T) {
	const pool, responseBytes = 100 << 10, 1 << 10
	a := newController()
	a.change(func(l *Limits) { l.Pools.Fix(budget.Sessions, pool) })
	var backlog Backlog
	var queued mem.BufferSlice
	var sent <-chan struct{}
	for from := a.user("alice"); sent == nil; {
		response := wire.Buffers{mem.SliceBuffer(make([]byte, responseBytes))}
		sent = backlog.Add(from, response)
		queued = append(queued, response...)
		if int64(queued.Len()) > a.Stats().Open+backlogStep {
			t.Fatalf("%d bytes are queued, and %d counted", queued.Len(), a.Stats().Open)
		}
	}
	if used := a.Stats().Open; used == 0 || used > pool/2 {
		t.Errorf("%d of %d bytes are reserved", used, pool)
	}
	queued.Free()
	<-sent
	a.expectReleased(t)
}
