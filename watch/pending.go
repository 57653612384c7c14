// SPDX-License-Identifier: Apache-2.0

package watch

import "slices"

// pendingSlotBytes is the memory of a pending event for each cursor that shares
// it.
const pendingSlotBytes = 16

// addPendingLocked adds an event to a cursor, or marks the cursor if it has no
// space left.
func (h *Hub) addPendingLocked(c *Cursor, e *Event) {
	if len(c.pending) >= h.limits.events || c.bytes+e.size() > h.limits.bytes {
		c.overflowed = true
		h.overflowed = append(h.overflowed, c)
		return
	}
	if e.refs == 0 {
		h.pendingBytes += e.size()
	}
	e.refs++
	h.pendingBytes += pendingSlotBytes
	c.pending = append(c.pending, e)
	c.bytes += e.size()
	if len(c.pending) == 1 {
		c.place = h.withPending.PushBack(c)
	}
	if c.synced() {
		c.group.enqueueLocked(c)
	}
}

// removePendingLocked removes the first n events of a cursor and returns them.
func (h *Hub) removePendingLocked(c *Cursor, n int) []*Event {
	events := c.pending[:n:n]
	for _, e := range events {
		c.bytes -= e.size()
		h.pendingBytes -= pendingSlotBytes
		e.refs--
		if e.refs == 0 {
			h.pendingBytes -= e.size()
		}
	}
	// clone, so that the remaining slice does not keep the returned events in
	// memory
	c.pending = slices.Clone(c.pending[n:])
	if len(c.pending) > 0 {
		h.withPending.MoveToBack(c.place)
		return events
	}
	if n > 0 {
		h.withPending.Remove(c.place)
	}
	c.pending, c.place = nil, nil
	return events
}

// fallBehindLocked drops a cursor's pending events. It will read them from the
// history.
func (h *Hub) fallBehindLocked(c *Cursor) {
	if c.synced() {
		c.next = max(c.next, h.progressLocked(c)+1)
	}
	h.detachLocked(c)
	c.group.enqueueLocked(c)
}

func (h *Hub) attachLocked(c *Cursor) {
	h.index.add(c)
	c.attachedFrom = max(h.next, c.next)
}

func (h *Hub) detachLocked(c *Cursor) {
	h.removePendingLocked(c, len(c.pending))
	h.index.remove(c)
	c.overflowed, c.nearEnd = false, false
}
