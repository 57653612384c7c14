// SPDX-License-Identifier: Apache-2.0

package watch

// A client may request a progress notification for all watchers of its stream.
// The notification has a place in the group's queue, behind the cursors that
// had events when the hub reached the requested revision. If some of them still
// have events when it is its turn, it goes to the end of the queue again.
//
// A client resumes all watchers after the notification's revision, so it is never
// below an event, or the progress of a cursor, that was delivered. Constant writes
// would keep some cursor ahead of the others; so while it only waits for them, none
// passes that revision.

// RequestProgress makes Take return a progress notification with a revision
// that is at least the current one. There is none as long as a cursor is behind
// or waits for a future start. One notification may serve several requests.
func (g *Group) RequestProgress() {
	h := g.hub
	present := h.source.Revision()
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case g.ended != nil:
	case g.wantedProgress == 0:
		g.askedProgress = present
		g.wantProgressLocked(present)
	default:
		g.nextWanted = present
	}
}

func (g *Group) wantProgressLocked(rev int64) {
	g.wantedProgress = rev
	if g.hub.next > rev {
		g.enqueueProgressLocked()
		return
	}
	g.hub.progressWaiters[g] = struct{}{}
	g.hub.minWanted = min(g.hub.minWanted, rev)
}

// reconsiderProgressLocked is called when a cursor is closed, because the
// notification may wait for its start.
func (g *Group) reconsiderProgressLocked() {
	if _, waiting := g.hub.progressWaiters[g]; waiting {
		delete(g.hub.progressWaiters, g)
		g.askedProgress = max(g.askedProgress, g.nextWanted)
		g.wantProgressLocked(g.askedProgress)
	}
}

func (g *Group) enqueueProgressLocked() {
	g.queue = append(g.queue, nil)
	g.wake()
}

// takeProgressLocked returns the progress notification if all cursors are
// synced. Otherwise it enqueues it again, or waits until the hub has reached
// the latest start.
func (g *Group) takeProgressLocked() (Delivery, bool) {
	rev, start, lagging := g.progressLocked()
	g.wantedProgress, g.progressDue = max(g.wantedProgress, g.delivered), false
	if start > rev+1 {
		g.wantProgressLocked(max(g.wantedProgress, start-1))
		return Delivery{}, false
	}
	if lagging || rev < g.wantedProgress {
		g.progressDue = !lagging
		g.enqueueProgressLocked()
		return Delivery{}, false
	}
	g.wantedProgress = 0
	if g.nextWanted > rev {
		g.askedProgress = g.nextWanted
		g.wantProgressLocked(g.nextWanted)
	}
	g.nextWanted = 0
	return Delivery{Revision: rev}, true
}

// heldBackLocked reports whether an event must wait for the progress notification.
func (g *Group) heldBackLocked(e *Event) bool { return g.progressDue && e.Revision > g.wantedProgress }

// progressLocked returns the revision up to which all cursors have received
// everything, the latest start, and whether a cursor is behind.
func (g *Group) progressLocked() (rev, start int64, lagging bool) {
	rev = g.hub.next - 1
	for c := range g.cursors {
		rev = min(rev, g.hub.progressLocked(c))
		start = max(start, c.start)
		lagging = lagging || !c.synced()
	}
	return rev, start, lagging
}
