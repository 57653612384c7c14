// SPDX-License-Identifier: Apache-2.0

package pace

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

// observe adds one operation after the other for some time.
func observe(l *Latency, took, total time.Duration) {
	for range total / took {
		<-time.After(took)
		l.Observe(took)
	}
}

func wantPause(t *testing.T, name string, p *Pacer, work, want time.Duration) {
	t.Helper()
	p.resumed = time.Now()
	start := <-time.After(work)
	if err := p.Pause(t.Context()); err != nil || time.Since(start) != want {
		t.Errorf("%s: paused for %v, %v; want %v", name, time.Since(start), err, want)
	}
}

func TestPacer_FollowsTheLatencyOfWrites(t *testing.T) {
	var leader, follower Load
	for load, writes := range map[*Load]*Latency{&leader: &leader.Commits, &follower: &follower.LogWrites} {
		synctest.Test(t, func(t *testing.T) {
			observe(writes, 20*ms, usualTime)
			p := load.NewPacer()
			for _, step := range []struct {
				name                string
				latency, work, want time.Duration
			}{
				{"within the tolerance", 44 * ms, 6 * ms, 0},
				{"slowed down", 80 * ms, 6 * ms, 9 * ms},
				{"a tiny step", 80 * ms, minWork / 2, 0},
				{"no write has finished since", 80 * ms, time.Second, 0},
				{"a long step while a write stalls", 4 * time.Second, 3 * time.Second, maxPause},
				{"recovered", 20 * ms, 6 * ms, 0},
			} {
				observe(writes, step.latency, 10*time.Second)
				wantPause(t, step.name, p, step.work, step.want)
				wantPause(t, step.name+", later work", load.NewPacer(), step.work, step.want)
			}
		})
	}
}

func TestPacer_OfANewLeaderComparesWithItsLogWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var load Load
		observe(&load.LogWrites, 6*ms, time.Second)
		p := load.NewPacer()
		observe(&load.Commits, 8*ms, time.Second)
		wantPause(t, "usual commits", p, 6*ms, 0)
	})
}

// lateContext delays whoever waits for it, as busy cores do.
type lateContext struct{ context.Context }

func (c lateContext) Done() <-chan struct{} {
	<-time.After(20 * ms)
	return c.Context.Done()
}

func TestPacer_KeepsItsShareIfPausesEndLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var load Load
		p, start := load.NewPacer(), time.Now()
		for range 3000 {
			<-time.After(ms)
			load.Commits.Observe(time.Second)
			_ = p.Pause(lateContext{t.Context()}) // it is not canceled
		}
		if got := time.Since(start).Round(100 * ms); got != 7500*ms {
			t.Errorf("3s of work took %v of fake time, want 7.5s", got)
		}
	})
}

func TestPacer_StopsCanceledWorkOnAnIdleMember(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	want := errors.New("the client is gone")
	cancel(want)
	if err := new(Load).NewPacer().Pause(ctx); !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}
