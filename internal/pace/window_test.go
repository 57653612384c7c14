// SPDX-License-Identifier: Apache-2.0

package pace

import (
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const testTimeout = 500 * time.Millisecond

// queue is a link whose queue has no limit. Its time is that of a synctest bubble, so its
// figures are exact.
type queue struct {
	rate      float64 // bytes a second
	roundTrip time.Duration

	mu      sync.Mutex    // protects what follows
	foreign time.Duration // the delay that other traffic adds
	free    time.Time     // when it is empty
	longest time.Duration // of the delays that writes have caused
}

func (q *queue) Write(b []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delay := max(time.Until(q.free), 0) + scale(time.Second, float64(len(b))/q.rate)
	q.free, q.longest = time.Now().Add(delay), max(q.longest, delay)
	return len(b), nil
}

func (q *queue) probe(done func(time.Duration, error)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	took := max(time.Until(q.free), 0) + q.foreign + q.roundTrip
	time.AfterFunc(took, func() { done(took, nil) })
}

func (q *queue) setForeign(delay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.foreign = delay
}

// send writes what the link carries in a time, and returns the share of it that was used.
func (q *queue) send(w *Window, full time.Duration) (share float64) {
	began, part := time.Now(), make([]byte, 32<<10)
	to := w.NewWriter(q, q.probe, nil)
	for range int(q.rate*full.Seconds()) / len(part) {
		_, _ = to.Write(part) // a queue does not fail
	}
	return float64(full) / float64(time.Since(began))
}

// check requires room for heartbeats, which the leader sends after up to a third of the timeout.
func (q *queue) check(t *testing.T) {
	t.Helper()
	<-time.After(time.Minute) // the last probe
	t.Log("longest delay:", q.longest)
	if q.longest > testTimeout*2/3 {
		t.Errorf("heartbeats wait for up to %s", q.longest)
	}
}

func TestWindow_FillsTheLinkButNotItsQueue(t *testing.T) {
	for name, q := range map[string]*queue{
		"1 Mbit/s":           {rate: 125e3, roundTrip: 30 * time.Millisecond},
		"8 Mbit/s":           {rate: 1e6, roundTrip: 30 * time.Millisecond},
		"8 Mbit/s, near":     {rate: 1e6, roundTrip: 200 * time.Microsecond},
		"8 Mbit/s, far":      {rate: 1e6, roundTrip: 200 * time.Millisecond},
		"200 Mbit/s":         {rate: 25e6, roundTrip: 200 * time.Microsecond},
		"200 Mbit/s, far":    {rate: 25e6, roundTrip: 100 * time.Millisecond},
		"beyond the timeout": {rate: 1e6, roundTrip: 600 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				share := q.send(NewUplink(testTimeout).NewWindow(), 2*time.Minute)
				t.Log("share:", share)
				if share < 0.85 {
					t.Errorf("it uses %.2f of the link", share)
				}
				q.check(t)
			})
		})
	}
}

// A probe has its own connection, and can overtake what TCP has not sent yet.
func TestWindow_GrowsSlowlyAfterAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const base, sent = 30 * time.Millisecond, 100 << 10
		w := NewUplink(testTimeout).NewWindow()
		w.Observe(base, nil)
		probe := func(roundTrip time.Duration) int {
			w.beginProbe(round{sent, base})(roundTrip, nil)
			return w.size
		}
		probe(base + testTimeout/queueFraction)
		if size := probe(base); size <= sent || size > sent*3/2 {
			t.Errorf("%d bytes follow %d, right after a queue", size, sent)
		}
		<-time.After(testTimeout)
		if size := probe(base); size < 4*sent {
			t.Errorf("%d bytes follow %d on an idle link", size, sent)
		}
	})
}

// A probe is sent by another goroutine, and at times ends up behind its own window. The queue is then
// empty when it returns, which the next probe must not take for a faster link.
func TestWindow_DoesNotOvershootAfterAnOvertakenProbe(t *testing.T) {
	for seed := range uint64(8) {
		synctest.Test(t, func(t *testing.T) {
			q, random := &queue{rate: 125e3, roundTrip: 15 * time.Millisecond}, rand.New(rand.NewPCG(seed, 0))
			probe := func(done func(time.Duration, error)) {
				if random.IntN(10) > 0 {
					q.probe(done)
					return
				}
				time.AfterFunc(time.Microsecond, func() { q.probe(done) })
			}
			to := NewUplink(testTimeout).NewWindow().NewWriter(q, probe, nil)
			_, _ = to.Write(make([]byte, 8<<20)) // a queue does not fail
			q.check(t)
		})
	}
}

// Each must not take the queue of the others for that of foreign traffic, and add its own.
func TestWindow_SharesTheQueueWithTheOtherMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, u := &queue{rate: 1e6, roundTrip: 30 * time.Millisecond}, NewUplink(testTimeout)
		var transfers sync.WaitGroup
		for range 4 {
			w := u.NewWindow()
			transfers.Go(func() {
				share := q.send(w, time.Minute)
				t.Log("share:", share)
				if share < 0.2 {
					t.Errorf("one of four gets %.2f of the link", share)
				}
			})
			<-time.After(5 * time.Second)
		}
		transfers.Wait()
		q.check(t)
	})
}

func TestWindow_DoesNotYieldToForeignTrafficForLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &queue{rate: 10e6, roundTrip: 30 * time.Millisecond}
		time.AfterFunc(5*time.Second, func() { q.setForeign(200 * time.Millisecond) })
		time.AfterFunc(50*time.Second, func() { q.setForeign(0) })
		share := q.send(NewUplink(testTimeout).NewWindow(), time.Minute)
		t.Log("share:", share)
		if share < 0.7 {
			t.Errorf("it uses %.2f of the link", share)
		}
		q.check(t)
	})
}

// The two share no queue: the slow link is the other member's own.
func TestWindow_IsNotStarvedByTheQueueOfAnotherMember(t *testing.T) {
	for name, earlier := range map[string]time.Duration{"a far newcomer": 0, "a longer route": 20 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slow, far := &queue{rate: 1e6, roundTrip: 30 * time.Millisecond}, &queue{rate: 2e6, roundTrip: 150 * time.Millisecond}
				u := NewUplink(testTimeout)
				w := u.NewWindow()
				if earlier > 0 {
					w.Observe(earlier, nil)
				}
				var transfer sync.WaitGroup
				transfer.Go(func() {
					if share := slow.send(u.NewWindow(), time.Minute); share < 0.85 {
						t.Errorf("the slow member uses %.2f of its link", share)
					}
				})
				<-time.After(5 * time.Second)
				if share := far.send(w, 30*time.Second); share < 0.7 {
					t.Errorf("the far member uses %.2f of its link", share)
				}
				transfer.Wait()
				slow.check(t)
			})
		})
	}
}

// A source that has been slow must not earn a window that fills the queue later.
func TestWindow_GrowsOnlyByWhatWasSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &queue{rate: 1e6, roundTrip: 30 * time.Millisecond}
		w := NewUplink(testTimeout).NewWindow()
		to := w.NewWriter(q, q.probe, nil)
		for range 1000 {
			_, _ = to.Write(make([]byte, 20e3)) // a queue does not fail
			<-time.After(50 * time.Millisecond)
		}
		q.send(w, 10*time.Second)
		q.check(t)
	})
}

func TestWindow_KeepsAMinimumRateWithoutResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to := NewUplink(testTimeout).NewWindow().NewWriter(io.Discard, func(func(time.Duration, error)) {}, nil)
		began := time.Now()
		if _, err := to.Write(make([]byte, 11*minWindow)); err != nil {
			t.Fatal(err)
		}
		if timeouts := time.Since(began) / testTimeout; timeouts != 10 {
			t.Errorf("10 windows wait for %d timeouts", timeouts)
		}
	})
}

func TestWindow_IsResetByALateOrFailedHeartbeat(t *testing.T) {
	for name, c := range map[string]struct {
		roundTrip time.Duration
		err       error
		fits      bool
	}{
		"in time": {testTimeout / 4, nil, true},
		"late":    {testTimeout, nil, false},
		"failed":  {0, errors.New("refused"), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			q, w := &queue{rate: 125e6, roundTrip: time.Millisecond}, NewUplink(testTimeout).NewWindow()
			q.send(w, time.Second)
			q.check(t)
			w.Observe(c.roundTrip, c.err)
			if w.Fits(4<<20) != c.fits {
				t.Errorf("%s: a message of 4 MiB fits: %v, want %v", name, !c.fits, c.fits)
			}
		})
	}
}

// On a fast link with a short queue, a transfer makes heartbeats lose packets.
func TestWindow_OutlastsALateHeartbeatDuringATransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, w := &queue{rate: 125e6, roundTrip: time.Millisecond}, NewUplink(testTimeout).NewWindow()
		q.send(w, time.Second)
		w.Observe(testTimeout, nil)
		if !w.Fits(4 << 20) {
			t.Error("the window was reset")
		}
		q.check(t)
	})
}

// Pauses on top of the waits would look like a slow source, and keep the window from growing.
func TestPacer_DoesNotTakeWaitsForTheWindowAsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var load Load
		q := &queue{rate: 1e6, roundTrip: 30 * time.Millisecond}
		pacer, to := load.NewPacer(), NewUplink(testTimeout).NewWindow().NewWriter(q, q.probe, nil)
		for range 100 {
			_, _ = to.Write(make([]byte, 32<<10)) // a queue does not fail
			load.Commits.Observe(time.Second)
			pacer.Exclude(to.Rested())
			before := time.Now()
			if err := pacer.Pause(t.Context()); err != nil || !time.Now().Equal(before) {
				t.Fatalf("it pauses for %s: %v", time.Since(before), err)
			}
		}
		q.check(t)
	})
}

type measuredPath struct{ shortest, recent time.Duration }

func (p measuredPath) RoundTrips() (shortest, recent time.Duration, known bool) {
	return p.shortest, p.recent, true
}

func TestWindow_IgnoresLateProbesOnALocalPathWithoutAQueue(t *testing.T) {
	for path, throttled := range map[measuredPath]bool{
		{time.Millisecond, time.Millisecond}:           false,
		{time.Millisecond, 200 * time.Millisecond}:     true,
		{30 * time.Millisecond, 30 * time.Millisecond}: true,
	} {
		synctest.Test(t, func(t *testing.T) {
			never := func(func(time.Duration, error)) {}
			w := NewUplink(500*time.Millisecond).NewWindow().NewWriter(io.Discard, never, nil)
			w.Path = path
			if n, _ := w.Write(make([]byte, 1<<20)); n != 1<<20 || (w.Rested() > 0) != throttled {
				t.Errorf("%v: wrote %d bytes; want throttled: %t", path, n, throttled)
			}
		})
	}
}

func TestWindow_DistrustsAPathThatHidAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		uplink := NewUplink(500 * time.Millisecond)
		check := func(when string, want bool) {
			w := uplink.NewWindow().NewWriter(io.Discard, func(func(time.Duration, error)) {}, nil)
			w.Path = measuredPath{time.Millisecond, time.Millisecond}
			_, _ = w.Write(make([]byte, 100<<10))
			if (w.Rested() > 0) != want {
				t.Errorf("%s: want throttled: %t", when, want)
			}
		}
		uplink.NewWindow().Observe(800*time.Millisecond, nil)
		check("after a late heartbeat without a transfer", false)
		uplink.NewWindow().Observe(400*time.Millisecond, nil)
		check("after a heartbeat within the timeout", false)
		uplink.NewWindow().Observe(800*time.Millisecond, nil)
		for range 3 {
			check("after a late heartbeat during a transfer", true)
			<-time.After(distrustTime / 2)
		}
		<-time.After(distrustTime)
		check("after a rest", false)
	})
}
