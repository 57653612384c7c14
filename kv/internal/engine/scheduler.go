// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/internal/backoff"
)

// Scheduler starts as many of Pebble's compactions as Pebble allows, but none
// while Pebble opens or the disk lacks space for one. Pebble's own scheduler cannot be
// paused, nor wrapped: it has no exported constructor except for tests.
//
// A compaction waits only while the allowed number of compactions is running, which is at least
// one. So the end of each compaction starts the next. Pebble may raise that number meanwhile,
// because it falls behind; periodic checks detect this.
type Scheduler struct {
	db pebble.DBForCompaction // set by Register, before all other calls

	// starting is held while waiting compactions are started. It is locked before
	// Pebble's locks, and mu after them.
	starting sync.Mutex

	mu      sync.Mutex // protects what follows
	running int        // running compactions; if it were too high, a waiting one might never start
	opening bool       // see holdWhileOpening
	closed  bool
	check   *time.Timer   // runs startWaiting
	idle    chan struct{} // closed when no compaction runs or may start; nil while nobody waits

	pauses      backoff.Delay
	pausedUntil time.Time // zero unless there was a pause since the last resume
	retryAt     time.Time // see backOff

	lacksSpace atomic.Bool // changes under mu, and each write request reads it
}

// IdleCheckInterval is how often an idle database is asked for a waiting compaction.
const IdleCheckInterval = 10 * time.Second

const (
	compactionCheckInterval = 100 * time.Millisecond // while compactions run
	maxCompactionBackoff    = 8 * IdleCheckInterval
)

func (s *Scheduler) Register(_ int, db pebble.DBForCompaction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.db = db
	s.pauses = backoff.Delay{Min: IdleCheckInterval, Max: maxCompactionBackoff}
	s.check = time.AfterFunc(IdleCheckInterval, s.startWaiting)
}

// holdWhileOpening starts no compaction until opened is called. If pebble.Open fails, it
// frees its caches without waiting for compactions, which then panic.
func (s *Scheduler) holdWhileOpening() (opened func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.opening = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.opening = false
		s.check.Reset(0)
	}
}

// Unregister returns when db will not be called any more.
func (s *Scheduler) Unregister() {
	s.mu.Lock()
	s.closed = true
	s.check.Stop()
	s.mu.Unlock()
	s.starting.Lock() // startWaiting has returned, and later calls do nothing
	defer s.starting.Unlock()
}

// TrySchedule counts one more compaction, if it may start now. Otherwise it waits for
// db.Schedule. Pebble holds its locks meanwhile.
func (s *Scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mayStartLocked() {
		return false, nil
	}
	s.running++
	s.check.Reset(compactionCheckInterval)
	return true, s
}

func (s *Scheduler) mayStartLocked() bool {
	now := time.Now()
	waits := now.Before(s.pausedUntil) || now.Before(s.retryAt)
	return !s.opening && !s.closed && !waits && s.running < s.db.GetAllowedWithoutPermission()
}

// backOff delays the next compaction after one has met a corrupt block. Pebble avoids those
// files for a while, except in L0, where it would retry at once. Unlike a pause, this says
// nothing about disk space.
func (s *Scheduler) backOff() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retryAt = time.Now().Add(IdleCheckInterval)
}

// Pause starts no compactions for a time, which it returns. Pebble would retry a
// canceled one at once.
func (s *Scheduler) Pause() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	pause := s.pauses.Next()
	s.pausedUntil = time.Now().Add(pause)
	s.lacksSpace.Store(true)
	return pause
}

// LacksSpace reports whether compactions may not fit: from a pause until none runs or waits, or
// until NoteSpace. A retry does not change it, because it may be canceled again.
func (s *Scheduler) LacksSpace() bool { return s.lacksSpace.Load() }

// NoteSpace is called when the disk has more space than the canceled compaction had.
func (s *Scheduler) NoteSpace() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lacksSpace.Store(false)
	s.resumeLocked()
}

// Resume cancels a pause, and resets the backoff.
func (s *Scheduler) Resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resumeLocked()
}

func (s *Scheduler) resumeLocked() {
	if !s.pausedUntil.IsZero() && !s.closed {
		s.pauses.Reset()
		s.pausedUntil = time.Time{}
		s.check.Reset(0)
	}
}

// Settled returns a channel that is closed when no compaction runs or may start.
func (s *Scheduler) Settled() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle == nil {
		s.idle = make(chan struct{})
		s.check.Reset(0)
	}
	return s.idle
}

// UpdateGetAllowedWithoutPermission is called after each flush. Pebble holds its locks
// meanwhile.
func (s *Scheduler) UpdateGetAllowedWithoutPermission() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mayStartLocked() {
		s.check.Reset(0)
	}
}

func (s *Scheduler) startWaiting() {
	s.starting.Lock()
	defer s.starting.Unlock()
	noneWaits := false
	for s.mayStart() {
		if waiting, _ := s.db.GetWaitingCompaction(); !waiting || !s.db.Schedule(s) {
			noneWaits = true
			break
		}
		s.count(1)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
	case s.running > 0:
		s.check.Reset(compactionCheckInterval)
	default:
		s.check.Reset(IdleCheckInterval)
		if noneWaits && !time.Now().Before(s.pausedUntil) { // one may have been canceled meanwhile
			s.lacksSpace.Store(false)
		}
		if s.idle != nil {
			close(s.idle)
			s.idle = nil
		}
	}
}

func (s *Scheduler) mayStart() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mayStartLocked()
}

func (s *Scheduler) count(started int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running += started
}

// Done is called when a compaction has ended. Pebble holds no locks meanwhile.
func (s *Scheduler) Done() {
	s.count(-1)
	s.startWaiting()
}

// Compactions also report their progress, which this scheduler does not use.
func (*Scheduler) Started()                                          {}
func (*Scheduler) MeasureCPU(pebble.CompactionGoroutineKind)         {}
func (*Scheduler) CumulativeStats(pebble.CompactionGrantHandleStats) {}
