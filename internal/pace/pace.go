// SPDX-License-Identifier: Apache-2.0

package pace

import (
	"context"
	"sync"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

const (
	// The averages of a Latency reach about that far back. The usual one outlasts most
	// work, so that the next does not take its latency for normal.
	recentOperations = 8
	usualTime        = 10 * time.Minute
	// tolerance is what operations may take beyond twice their usual time.
	tolerance = 5 * time.Millisecond
	// idleTime after the last operation, nobody is slowed down.
	idleTime = 100 * time.Millisecond

	// pauseFactor is the length of a pause, as a multiple of the work before it.
	pauseFactor = 1.5
	// minWork is the least work between two pauses.
	minWork = 500 * time.Microsecond
	// maxPause applies to work that was mostly waiting for a slow network, and to a
	// process that was frozen during a pause.
	maxPause = 100 * time.Millisecond
)

// Load is what a member does for clients. The zero value is ready, and may be used
// concurrently.
type Load struct {
	Commits   Latency // from submitting an entry until it is applied; only a leader has any
	LogWrites Latency // with their fsync
}

// Latency follows how long one kind of operation takes.
type Latency struct {
	mu     sync.Mutex // protects what follows
	recent time.Duration
	usual  float64       // in nanoseconds; one operation may change it by less
	busy   time.Duration // the time that usual covers
	last   time.Time
}

// Observe adds an operation that has just finished.
func (l *Latency) Observe(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	weight := max(min(now.Sub(l.last), idleTime), 1)
	l.busy, l.last = min(l.busy+weight, usualTime), now
	l.recent += (took - l.recent) / recentOperations
	l.usual += (float64(took) - l.usual) * float64(weight) / float64(l.busy)
}

func (l *Latency) limit() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Duration(2*l.usual) + tolerance
}

// exceeds reports whether operations currently take longer than limit. They are seen
// only when they finish, so slow ones count for longer.
func (l *Latency) exceeds(limit time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.recent > limit && time.Since(l.last) < idleTime+recentOperations*l.recent
}

// Pacer throttles one piece of work. One goroutine uses it at a time.
type Pacer struct {
	load                  *Load
	commitLimit, logLimit time.Duration // from before the work began

	resumed time.Time     // after the last pause
	credit  time.Duration // work that the last pause has paid for, because it ended late
}

// NewPacer returns a Pacer for work that begins now.
func (l *Load) NewPacer() *Pacer {
	p := &Pacer{load: l, logLimit: l.LogWrites.limit(), resumed: time.Now()}
	p.commitLimit = max(l.Commits.limit(), p.logLimit) // a new leader has no commits to compare with
	return p
}

// Exclude says that a part of the last step was no work, but a wait for another throttle.
func (p *Pacer) Exclude(rested time.Duration) { p.resumed = p.resumed.Add(rested) }

// Pause is called after each small step of the work. It returns ctx's cause.
func (p *Pacer) Pause(ctx context.Context) error {
	now := time.Now()
	worked := now.Sub(p.resumed) - p.credit
	if worked < minWork {
		return context.Cause(ctx)
	}
	p.resumed, p.credit = now, 0
	if p.load.Commits.exceeds(p.commitLimit) || p.load.LogWrites.exceeds(p.logLimit) {
		pause := min(scale(worked, pauseFactor), maxPause)
		_ = backoff.Sleep(ctx, pause) // the cause is returned below
		p.resumed = time.Now()
		p.credit = scale(min(p.resumed.Sub(now)-pause, maxPause), 1/pauseFactor)
	}
	return context.Cause(ctx)
}

func scale(d time.Duration, factor float64) time.Duration { return time.Duration(float64(d) * factor) }
