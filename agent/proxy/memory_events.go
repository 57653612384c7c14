// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"sync"

	"github.com/cleatd/cleat/internal/budget"
)

// pins are the events that calls hold until gRPC has sent them. Watchers share the bytes of
// events, so only one of their calls pays for them. When that call is done with them, another
// takes over, and so a stalled client pays in the end.
type pins struct {
	mu       sync.Mutex // guards byEvents, its values, and the field pinned of all calls
	byEvents map[*watchResponse]*pin
}

type pin struct {
	weight  int64
	payer   *call
	holders map[*call]int // how often each has pinned the events
}

// tryPin is pin if the events fit.
func (c *call) tryPin(events *watchResponse) bool {
	weight, rank := c.budget.weight(budget.Events, events.size())
	c.budget.pins.mu.Lock()
	defer c.budget.pins.mu.Unlock()
	switch p := c.budget.pins.byEvents[events]; {
	case p == nil:
		if !c.memory.Take(budget.Events, rank, weight+messageOverheadBytes) {
			return false
		}
		c.pinLocked(events, weight)
		return true
	case p.payer.connection != c.connection && c.connection.Held()[budget.Events]+weight > rank.Most(c.budget.pools.Limit(budget.Events)):
		return false // its connection could not take over
	case !c.memory.Take(budget.Events, budget.Medium, messageOverheadBytes):
		return false
	}
	c.pinLocked(events, weight)
	return true
}

// pin charges events and one message, even beyond the limit, until unpin is called or the
// call ends.
func (c *call) pin(events *watchResponse) {
	weight, _ := c.budget.weight(budget.Events, events.size())
	c.budget.pins.mu.Lock()
	defer c.budget.pins.mu.Unlock()
	bytes := int64(messageOverheadBytes)
	if c.budget.pins.byEvents[events] == nil {
		bytes += weight
	}
	c.memory.Force(budget.Events, bytes)
	c.pinLocked(events, weight)
}

func (c *call) pinLocked(events *watchResponse, weight int64) {
	if c.pinned == nil {
		return
	}
	p := c.budget.pins.byEvents[events]
	if p == nil {
		p = &pin{weight: weight, payer: c, holders: map[*call]int{}}
		c.budget.pins.byEvents[events] = p
	}
	p.holders[c]++
	c.pinned[events] = p
}

func (c *call) unpin(events *watchResponse) {
	c.memory.Give(budget.Events, messageOverheadBytes)
	c.budget.pins.mu.Lock()
	defer c.budget.pins.mu.Unlock()
	if p := c.pinned[events]; p != nil {
		if p.holders[c]--; p.holders[c] == 0 {
			c.leaveLocked(events, p)
		}
	}
}

// unpinAll is for the end of a call, because gRPC does not free every message that it drops.
func (c *call) unpinAll() {
	c.budget.pins.mu.Lock()
	defer c.budget.pins.mu.Unlock()
	for events, p := range c.pinned {
		c.leaveLocked(events, p)
	}
	c.pinned = nil
}

func (c *call) leaveLocked(events *watchResponse, p *pin) {
	delete(c.pinned, events)
	if delete(p.holders, c); len(p.holders) == 0 {
		delete(c.budget.pins.byEvents, events)
	}
	if p.payer != c {
		return
	}
	for p.payer = range p.holders {
		p.payer.memory.Force(budget.Events, p.weight) // first, or a waiting claim would get the bytes
		break
	}
	c.memory.Give(budget.Events, p.weight)
}
