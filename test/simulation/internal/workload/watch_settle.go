// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"slices"
	"time"
)

// settle waits until all watchers are known to have the events up to a revision. It has
// no timeout and repeats no unanswered request, because that would hide a lost wake-up:
// a stream that hangs does so until the end of the run, which then fails.
func (s *watchStream) settle(goal int64) {
	s.await(func() string {
		if len(s.creating) > 0 {
			return about(s.creating[0], "is not created")
		}
		return ""
	})
	// While a watcher begins in the future, a stream gets no progress.
	for _, v := range s.where(func(v *watcher) bool { return v.create.StartRevision > goal+1 }) {
		s.cancel(v.id)
	}
	s.awaitEvents(goal)
	if s.chance(20) {
		s.awaitWatchers("gets no periodic progress", func(v *watcher) bool { return v.create.ProgressNotify && v.next <= goal })
	}
	for s.awaitProgress(); len(s.where(func(v *watcher) bool { return v.next <= goal })) > 0 && s.sleep(50*time.Millisecond); {
		s.awaitProgress() // the member lags
	}
	if s.ctx.Err() == nil {
		s.w.locked(func() { s.settled = goal })
	}
}

func (s *watchStream) awaitEvents(goal int64) {
	s.awaitWatchers("is not canceled", func(v *watcher) bool { return v.canceled })
	s.awaitWatchers(fmt.Sprint("lacks an event up to revision ", goal), func(v *watcher) bool { return len(s.w.due(v, goal)) > 0 })
}

// awaitProgress requests progress once. A member responds with at least the revision that
// it has at that time.
func (s *watchStream) awaitProgress() {
	var floor position
	s.w.locked(func() { floor, s.progress = s.target.floor, nil })
	s.requestProgress()
	s.await(func() string {
		got := s.progress
		return unless(len(s.watchers) == 0 || got != nil && (s.target.Agent || got.MemberId != floor.member || got.Revision >= floor.revision),
			"gets no progress up to revision %d on request, only {%v}", floor.revision, got)
	})
}

// where returns the watchers for which a condition holds.
func (s *watchStream) where(holds func(*watcher) bool) (found []*watcher) {
	s.w.locked(func() {
		found = slices.DeleteFunc(slices.Clone(s.watchers), func(v *watcher) bool { return !holds(v) })
	})
	return found
}

// awaitWatchers waits while a watcher has a problem.
func (s *watchStream) awaitWatchers(problem string, has func(*watcher) bool) {
	s.await(func() string {
		if i := slices.IndexFunc(s.watchers, has); i >= 0 {
			return about(s.watchers[i], problem)
		}
		return ""
	})
}

// await waits until a check, which runs under the lock, finds no problem.
func (s *watchStream) await(check func() string) {
	for delay := time.Millisecond; ; delay = min(2*delay, 250*time.Millisecond) {
		var problem string
		s.w.locked(func() {
			problem = check()
			s.problem = problem
		})
		if problem == "" || !s.sleep(delay) {
			return
		}
	}
}

// undrainedLocked tells what the stream still waits for, or returns "".
func (s *watchStream) undrainedLocked(final int64) string {
	return unless(s.settled >= final, "does not reach revision %d: it %s", final, s.problem)
}
