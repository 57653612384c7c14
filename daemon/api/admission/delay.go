// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"sync"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// maxDelayedBytes keeps the delayed calls of one connection well below its limit of streams,
// which its watches, renewals and health checks need too.
const maxDelayedBytes = 192 << 20

// delayed is the memory of the requests that wait for a rate. A client that writes a little
// faster than its rate lets them pile up for good, so together they get only half of the pool
// of requests. One may wait only while more of that is free than its role and its client hold.
type delayed struct {
	mu    sync.Mutex
	total int64
	held  map[any]int64 // by role and by FairClient
}

// Delay reports whether a request of that size may wait for the rate of a role. If so, the caller
// calls end afterwards. The request gives up its turn to upload, which other teams wait for.
func (c *Caller) Delay(role string, bytes int) (end func(), ok bool) {
	if endUpload := c.endUpload.Load(); endUpload != nil {
		(*endUpload)()
	}
	a, client, cost := c.usage.admission, c.FairClient(), int64(callBytes+requestCopies*bytes)
	room := min(a.memory.Size(budget.Requests)/2, maxDelayedBytes)
	d := &a.delayed
	d.mu.Lock()
	defer d.mu.Unlock()
	if room-d.total <= d.held[role]+d.held[client] {
		return nil, false
	}
	d.addLocked(cost, role, client)
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.addLocked(-cost, role, client)
	}, true
}

func (d *delayed) addLocked(bytes int64, holders ...any) {
	if d.held == nil {
		d.held = map[any]int64{}
	}
	d.total += bytes
	for _, holder := range holders {
		d.held[holder] += bytes
		if d.held[holder] == 0 {
			delete(d.held, holder)
		}
	}
}
