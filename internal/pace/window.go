// SPDX-License-Identifier: Apache-2.0

package pace

import (
	"io"
	"sync"
	"time"
)

const (
	// minWindow is the first window and the smallest. It takes 66 ms at 1 Mbit/s.
	minWindow = 8 << 10
	// maxGrowth limits a window to a multiple of one that was measured. A shaper lets a
	// short burst pass at any rate.
	maxGrowth = 4
	// growthNearTarget replaces it for an election timeout after a window has met a queue. A
	// probe can overtake what waits in the transfer's socket, and then finds the link idle. The
	// next window is then too large, which can still cost an election on a slow link.
	growthNearTarget = 1.25
	// roundParts is the number of writes over which a large window is spread.
	roundParts = 8
	// minSleep is the shortest wait that is worth a timer.
	minSleep = time.Millisecond

	// On a path whose shortest round trip is at most localRoundTrip, localPart is written
	// between two looks at its queue.
	localRoundTrip, localPart = 10 * time.Millisecond, 64 << 10

	// queueFraction: transfers may delay heartbeats by this part, 1/5, of the election timeout.
	queueFraction = 5
	// lateFraction: a heartbeat is late if it is delayed by this part, 1/2.
	lateFraction = 2
	// foreignTimeouts is how many election timeouts a queue must outlast the smallest
	// windows before it counts as that of other traffic.
	foreignTimeouts = 4
	// yieldFraction: beside a starved window, the others aim at this part, 1/4, of the usual
	// delay. That keeps their links busy, and does not count as a filled queue.
	yieldFraction = 4
	// bypassTimeouts is for how many election timeouts a queue may hold what bypassed the windows.
	bypassTimeouts = 10
	// distrustTime is how long after the last transfer a misleading path is remembered.
	distrustTime = 10 * time.Minute
)

// Uplink is the way out of a leader, which its transfers to all members share.
type Uplink struct {
	timeout time.Duration

	mu      sync.Mutex    // protects what follows, and all windows
	filled  time.Time     // when a window above the smallest last met a queue
	delay   time.Duration // in that queue
	starved time.Time     // when a window last stayed the smallest because that queue may be in its way

	bypassed time.Time // when a transfer last bypassed its window because its path seemed idle
	misled   time.Time // when a heartbeat outlasted the timeout after that, or a transfer went on since
}

// mayBypass reports whether a path that seems idle can be trusted.
func (u *Uplink) mayBypass() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.misled) < distrustTime {
		u.misled = time.Now()
		return false
	}
	u.bypassed = time.Now()
	return true
}

// NewUplink returns the uplink of a member with that election timeout.
func NewUplink(electionTimeout time.Duration) *Uplink { return &Uplink{timeout: electionTimeout} }

// Window is how many bytes one member may be sent in a round trip. Its methods may be
// called concurrently.
type Window struct {
	uplink *Uplink

	size     int
	spread   time.Duration // the round trip for which size was chosen
	base     time.Duration // the round trip without the leader's transfers; zero: unknown
	onTarget time.Time     // when a probe was last within the target, or a transfer began after a rest
	probed   time.Time     // when the last probe finished
	probing  chan struct{} // closed when the probe in flight has finished; nil: there is none
}

// NewWindow returns the window of a member about whose link nothing is known.
func (u *Uplink) NewWindow() *Window { return &Window{uplink: u, size: minWindow} }

// Fits reports whether a message needs no [Writer], provided that the next one
// waits for its response.
func (w *Window) Fits(bytes int) bool {
	w.uplink.mu.Lock()
	defer w.uplink.mu.Unlock()
	return bytes <= w.size
}

// Observe adds the outcome of a heartbeat other than a probe. A late one resets the window
// only between transfers: during one it has more likely lost a packet, and probes tell more.
func (w *Window) Observe(roundTrip time.Duration, err error) {
	w.uplink.mu.Lock()
	defer w.uplink.mu.Unlock()
	timeout := w.uplink.timeout
	if roundTrip > timeout && time.Since(w.uplink.bypassed) < roundTrip+bypassTimeouts*timeout {
		w.uplink.misled = time.Now()
	}
	if err != nil {
		w.size = minWindow
		return
	}
	if w.delayLocked(roundTrip) > timeout/lateFraction && w.probing == nil && time.Since(w.probed) > timeout {
		w.size = minWindow
	}
}

// delayLocked returns how long a heartbeat has waited in queues.
func (w *Window) delayLocked(roundTrip time.Duration) time.Duration {
	switch u := w.uplink; {
	case w.base == 0 && time.Since(u.filled) < u.timeout: // else each newcomer would add its queue to the others'
		w.base = max(roundTrip-u.delay, 1)
	case w.base == 0 || roundTrip < w.base:
		w.base = max(roundTrip, 1)
	}
	return roundTrip - w.base
}

// round is the part of a transfer between two probes.
type round struct {
	bytes int
	took  time.Duration // to write them and to await its own probe, during which the queue drains
}

// adjustLocked sets the size from the round trip of the probe that followed a round.
func (w *Window) adjustLocked(r round, roundTrip time.Duration) {
	u, now := w.uplink, time.Now()
	delay, allowed := w.delayLocked(roundTrip), u.timeout/queueFraction
	if r.bytes == 0 {
		return
	}
	if r.bytes > 2*minWindow && delay > allowed/2 {
		u.filled, u.delay = now, delay
	}
	if patience := foreignTimeouts * u.timeout; delay > allowed && now.Sub(w.onTarget) > patience {
		switch {
		case now.Sub(u.filled) > patience:
			w.base, delay, u.starved = roundTrip, 0, time.Time{}
		case r.bytes <= 2*minWindow:
			u.starved = now
		}
	}
	target := w.base + allowed
	if now.Sub(u.starved) < u.timeout {
		target = w.base + allowed/yieldFraction
	}
	growth := float64(maxGrowth)
	if now.Sub(u.filled) < u.timeout {
		growth = growthNearTarget
	}
	fitting := func(took time.Duration) int {
		return int(float64(r.bytes) * min(float64(target)/float64(max(took, 1)), growth))
	}
	w.spread = min(roundTrip, w.base+u.timeout)
	if delay > allowed {
		w.size = max(min(w.size, fitting(roundTrip)), minWindow)
		return
	}
	// A round that took longer than this probe was limited by its source, by TCP or by the probe
	// before, and has not shown that the link takes more. The constant evens out competing windows.
	w.size, w.onTarget = max(w.size/2, fitting(max(roundTrip, r.took))+minWindow/2, minWindow), now
}

// A Probe starts a heartbeat to the member without waiting for it. It calls done once,
// on any goroutine.
type Probe func(done func(roundTrip time.Duration, err error))

// A Path is a connection that knows the round trips of the network alone.
type Path interface {
	RoundTrips() (shortest, recent time.Duration, known bool)
}

// NewWriter returns the writer for one transfer. Once stop is closed it no longer waits.
func (w *Window) NewWriter(to io.Writer, probe Probe, stop <-chan struct{}) *Writer {
	w.uplink.mu.Lock()
	defer w.uplink.mu.Unlock()
	if time.Since(w.probed) > foreignTimeouts*w.uplink.timeout {
		w.onTarget = time.Now()
	}
	return &Writer{window: w, to: to, probe: probe, stop: stop}
}

// Writer passes on one window for each probe. One goroutine uses it at a time.
type Writer struct {
	window *Window
	to     io.Writer
	probe  Probe
	stop   <-chan struct{}

	// Path may be set before the first write. See "Local networks" in the package comment.
	Path Path

	began  time.Time     // the current round; zero before the first
	sent   int           // in that round
	rested time.Duration // since the last call of Rested
}

func (x *Writer) Write(b []byte) (written int, _ error) {
	for written < len(b) {
		part := localPart
		if !x.isLocalAndIdle() {
			part = x.awaitPart()
		}
		n, err := x.to.Write(b[written:min(written+part, len(b))])
		written, x.sent = written+n, x.sent+n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// isLocalAndIdle reports whether the path is short and has no queue. The next round then
// starts afresh, because what was written meanwhile says nothing about the window.
func (x *Writer) isLocalAndIdle() bool {
	if x.Path == nil {
		return false
	}
	shortest, recent, known := x.Path.RoundTrips()
	if !known || shortest > localRoundTrip || recent > x.window.uplink.timeout/(2*queueFraction) {
		return false
	}
	if !x.window.uplink.mayBypass() {
		return false
	}
	x.began = time.Time{}
	return true
}

// Rested returns how long writes have waited for the window since the last call.
func (x *Writer) Rested() (d time.Duration) {
	d, x.rested = x.rested, 0
	return d
}

// awaitPart waits until the next write is due, and returns its largest size.
func (x *Writer) awaitPart() int {
	for w := x.window; ; x.nextRound() {
		w.uplink.mu.Lock()
		size, spread := w.size, w.spread
		w.uplink.mu.Unlock()
		if !x.began.IsZero() && x.sent < size {
			x.wait(scale(spread, float64(x.sent)/float64(size))-time.Since(x.began), nil)
			return min(size-x.sent, max(size/roundParts, minWindow))
		}
	}
}

// nextRound waits for the probe in flight, and starts another.
func (x *Writer) nextRound() {
	w, u := x.window, x.window.uplink
	u.mu.Lock()
	probing, limit := w.probing, w.base+u.timeout
	u.mu.Unlock()
	var last round
	if !x.began.IsZero() {
		if probing != nil && x.sent > 0 {
			x.wait(limit, probing)
		}
		last = round{x.sent, time.Since(x.began)}
	}
	x.began, x.sent = time.Now(), 0
	if finished := w.beginProbe(last); finished != nil {
		x.probe(finished)
	}
}

// beginProbe returns what records the outcome of a probe, or nil if one is in flight.
func (w *Window) beginProbe(after round) (finished func(time.Duration, error)) {
	u := w.uplink
	u.mu.Lock()
	defer u.mu.Unlock()
	if w.probing != nil {
		if after.bytes > 0 { // it is overdue
			w.size = minWindow
		}
		return nil
	}
	w.probing = make(chan struct{})
	return func(roundTrip time.Duration, err error) {
		u.mu.Lock()
		defer u.mu.Unlock()
		close(w.probing)
		w.probing, w.probed = nil, time.Now()
		if err != nil {
			w.size = minWindow
			return
		}
		w.adjustLocked(after, roundTrip)
	}
}

// wait returns after a duration, or when early is closed.
func (x *Writer) wait(d time.Duration, early <-chan struct{}) {
	if d < minSleep {
		return
	}
	began, timer := time.Now(), time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-early:
	case <-x.stop:
	}
	x.rested += time.Since(began)
}
