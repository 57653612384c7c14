// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"sync"

	"github.com/cleatd/cleat/daemon/api/budget"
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

// tryPin is pin if the events fit. Shared events cost only their message. That is refused too
// when the connection holds much, so a stalled one cannot take over without limit.
func (c *call) tryPin(events *watchResponse) bool {
	weight, rank := c.budget.weight(budget.Events, events.size())
	c.budget.pins.mu.Lock()
	defer c.budget.pins.mu.Unlock()
	if !c.memory.Take(budget.Events, rank, c.budget.pins.costLocked(events, weight)) {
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
	c.memory.Force(budget.Events, c.budget.pins.costLocked(events, weight))
	c.pinLocked(events, weight)
}

// costLocked returns the charge of one more message with the events.
func (p *pins) costLocked(events *watchResponse, weight int64) int64 {
	if p.byEvents[events] != nil {
		return messageOverheadBytes
	}
	return weight + messageOverheadBytes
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
		p.holders[c]--
		if p.holders[c] == 0 {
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
	delete(p.holders, c)
	if len(p.holders) == 0 {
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
