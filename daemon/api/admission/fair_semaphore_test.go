// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
)

// line is a semaphore that is held completely, and records whom it serves.
type line struct {
	*Semaphore
	served chan string
}

func newLine(size int64, maxWaiting int) line {
	l := line{NewSemaphore(size, maxWaiting), make(chan string, maxWaiting)}
	l.TryAcquire(size)
	return l
}

// join returns when the request waits, or with the error that refused it.
func (l line) join(ctx context.Context, from FairClient, weight int64, name string) error {
	failed := make(chan error, 1)
	go func() {
		if err := l.Acquire(ctx, from, weight); err != nil {
			failed <- err
			return
		}
		l.served <- name
	}()
	synctest.Wait()
	if len(failed) > 0 {
		return <-failed
	}
	return nil
}

// release returns the names of the requests that were served since its last call.
func (l line) release(weight int64) (names string) {
	l.Release(weight)
	synctest.Wait()
	for len(l.served) > 0 {
		names += <-l.served
	}
	return names
}

func TestSemaphore_ServesUsersAndTheirConnectionsInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLine(1, 100)
		for _, r := range []struct {
			from  FairClient
			names string
		}{{FairClient{"alice", 1}, "abc"}, {FairClient{"alice", 2}, "d"}, {FairClient{"bob", 3}, "xy"}} {
			for name := range strings.SplitSeq(r.names, "") {
				l.join(t.Context(), r.from, 1, name)
			}
		}
		var order string
		for l.Waiting() > 0 {
			order += l.release(1)
		}
		if order != "axdybc" {
			t.Errorf("served as %s, want axdybc", order)
		}
		if len(l.users)+len(l.conns)+len(l.turns) != 0 {
			t.Errorf("queues remain: %v, %v, %v", l.users, l.conns, l.turns)
		}
	})
}

func TestSemaphore_SharesWeightAndNotRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, order := newLine(2*3*roundFraction, 100), "" // a turn of each of two users weighs 3
		for range 4 {
			l.join(t.Context(), FairClient{"heavy", 0}, 3, "H")
		}
		for range 9 {
			l.join(t.Context(), FairClient{"light", 0}, 1, "l")
		}
		for range 6 {
			order += l.release(3)
		}
		if order != "HlllHlllHlll" {
			t.Errorf("served as %s, want HlllHlllHlll", order)
		}
	})
}

// A burst of light requests weighs less than one heavy request, so it needs a round or two,
// however many heavy clients there are.
func TestSemaphore_LightBurstDoesNotStarveBesideHeavyClients(t *testing.T) {
	const size, heavy, burst = 4096, 1024, 200
	for name, client := range map[string]func(i int) FairClient{
		"connections": func(i int) FairClient { return FairClient{"alice", i} },
		"users":       func(i int) FairClient { return FairClient{strconv.Itoa(i), 0} },
	} {
		for _, rivals := range []int{1, 4, 100} {
			synctest.Test(t, func(t *testing.T) {
				l, order := newLine(size, 10_000), ""
				for i := range 8 * rivals {
					l.join(t.Context(), client(i%rivals), heavy, "H")
				}
				for range burst {
					l.join(t.Context(), client(rivals), 1, "l")
				}
				for strings.Count(order, "l") < burst {
					order += l.release(heavy)
				}
				if passed := strings.Count(order, "H"); passed > 2*rivals {
					t.Errorf("%d %s passed %d heavy requests, want at most two each", rivals, name, passed)
				}
			})
		}
	}
}

func TestSemaphore_TurnsShortenAsMoreUsersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const users = 20
		l := newLine(users*roundFraction, 10_000)
		for i := range users * users {
			l.join(t.Context(), FairClient{strconv.Itoa(i % users), 0}, 1, "b")
		}
		l.join(t.Context(), FairClient{"quiet", 0}, 1, "q")
		if served := l.release(users + 1); !strings.Contains(served, "q") {
			t.Errorf("served %s, want q after one request of each other user", served)
		}
	})
}

// Bob and Carol send one request at a time, so each of theirs finds their queue empty.
func TestSemaphore_UsersWithOneRequestDoNotStarveABacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, order := newLine(512, 100), ""
		for user := range strings.SplitSeq("aaabc", "") {
			l.join(t.Context(), FairClient{user, 0}, 512, user)
		}
		for range 9 {
			user := l.release(512)
			order += user
			l.join(t.Context(), FairClient{user, 0}, 512, user)
		}
		if order != "abcabcabc" {
			t.Errorf("served as %s, want abcabcabc", order)
		}
	})
}

func TestSemaphore_ConnectionsGainAUserNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLine(1, 4000)
		for conn := range 1000 {
			l.join(t.Context(), FairClient{"flood", conn}, 1, "f")
		}
		l.join(t.Context(), FairClient{"quiet", 0}, 1, "q")
		if order := l.release(1) + l.release(1); order != "fq" {
			t.Errorf("served as %s, want fq", order)
		}
	})
}

func TestSemaphore_NobodyExhaustsTheQueueForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLine(1, 60)
		fill := func(from func(i int) FairClient) (n int) {
			for !errors.Is(l.join(t.Context(), from(n), 1, ""), ErrQueueFull) {
				n++
			}
			return n
		}
		if n := fill(func(int) FairClient { return FairClient{"alice", -1} }); n != 20 {
			t.Errorf("one connection got %d of 60 places, want 20", n)
		}
		if n := fill(func(i int) FairClient { return FairClient{"alice", i} }); n != 10 {
			t.Errorf("the user's other connections got %d places, want 10", n)
		}
		if n := fill(func(i int) FairClient { return FairClient{"bob", i} }); n != 15 {
			t.Errorf("the next user got %d places, want 15", n)
		}
		fill(func(i int) FairClient { return FairClient{strings.Repeat("u", i), 0} })
		if l.Waiting() != 60 {
			t.Errorf("%d wait, want 60", l.Waiting())
		}
	})
}

func TestSemaphore_LightRequestsDoNotPassAHeavyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLine(4, 100)
		l.join(t.Context(), FairClient{"alice", 1}, 9, "heavy")
		l.join(t.Context(), FairClient{"bob", 2}, 1, "light")
		if served := l.release(3); served != "" || l.TryAcquire(1) {
			t.Fatalf("served %q, or TryAcquire passed the queue", served)
		}
		if served := l.release(1); served != "heavy" {
			t.Fatalf("served %q, want the heavy request alone", served)
		}
		if served := l.release(9); served != "light" {
			t.Fatalf("served %q, want the light request", served)
		}
	})
}

func TestSemaphore_CanceledWaiterUnblocksTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLine(2, 100)
		ctx, cancel := context.WithCancel(t.Context())
		l.join(ctx, FairClient{"alice", 1}, 2, "a")
		l.join(t.Context(), FairClient{"bob", 2}, 1, "b")
		l.join(ctx, FairClient{"bob", 2}, 1, "")
		l.release(1)
		cancel()
		if served := l.release(0); served != "b" || l.Waiting() != 0 || l.Free() != 0 {
			t.Errorf("served %q with %d waiting and %d free, want b, 0 and 0", served, l.Waiting(), l.Free())
		}
	})
}

func TestSemaphore_CancellationAtTheGrantLosesNoWeight(t *testing.T) {
	l := newLine(1, 100)
	w, err := l.enqueue(FairClient{"alice", 1}, 1)
	if err != nil {
		t.Fatal(err)
	}
	l.Release(1)
	l.cancel(w)
	if l.Free() != 1 {
		t.Errorf("%d free, want 1", l.Free())
	}
}

func TestSemaphore_Resize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLine(3, 100)
		l.join(t.Context(), FairClient{"alice", 1}, 1, "a")
		l.Resize(1)
		if served := l.release(1); served != "" || l.Free() != -1 {
			t.Fatalf("after shrinking: served %q with %d free, want nobody and -1", served, l.Free())
		}
		l.Resize(3)
		synctest.Wait()
		if len(l.served) != 1 {
			t.Error("growing served nobody")
		}
	})
}

// Bob and Carol send one request at a time, and both are idle whenever Alice is next.
func TestSemaphore_IdleUsersDoNotStarveAHeavierOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, order := newLine(512, 100), ""
		weight := map[string]int64{"a": 2048, "b": 512, "c": 512}
		for user := range strings.SplitSeq("aaabc", "") {
			l.join(t.Context(), FairClient{user, 0}, weight[user], user)
		}
		for last := "c"; len(order) < 30; order += last {
			next := l.release(weight[last])
			if order != "" {
				l.join(t.Context(), FairClient{last, 0}, weight[last], last)
			}
			last = next
		}
		if strings.Count(order, "a") < 3 {
			t.Errorf("served as %s, want at least 3 of a", order)
		}
	})
}

func TestSemaphore_RandomOperationsKeepTheInvariants(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		s, users := NewSemaphore(8, r.IntN(30)), 1<<r.IntN(13)
		equal := seed%2 == 0                    // all weigh the same, and so much that a turn is one request
		var live []*waiter                      // holders and waiters
		passed := map[*waiter]map[string]bool{} // who was served while a new user waited
		owner := map[*waiter]string{}           // of the waiters that have not been seen granted
		for step := 0; step < 500 || len(live) > 0; step++ {
			switch op := r.IntN(10); {
			case op == 0:
				s.Resize(r.Int64N(16))
			case op < 6 && step < 500:
				from, known := FairClient{strconv.Itoa(r.IntN(users)), r.IntN(3)}, len(s.users)
				isNew := s.users[from.User] == nil
				weight := int64(1) << r.IntN(5)
				if equal {
					weight = 1 << (seed % 5)
				}
				if w, err := s.enqueue(from, weight); err == nil {
					live, owner[w] = append(live, w), from.User
					if isNew && equal {
						passed[w] = map[string]bool{}
					}
				} else if len(s.users) > known {
					t.Fatalf("seed %d: a refused request left a queue", seed)
				}
			case len(live) > 0:
				i := r.IntN(len(live))
				w := live[i]
				live = slices.Delete(live, i, i+1)
				delete(owner, w)
				delete(passed, w)
				s.cancel(w) // releases, if w is a holder
			}
			var held int64
			for _, w := range live {
				if w.conn != nil {
					continue
				}
				held += w.weight
				user, fresh := owner[w]
				delete(owner, w)
				for quiet, by := range passed {
					if fresh && quiet.conn != nil && user != owner[quiet] {
						if by[user] {
							t.Fatalf("seed %d: user %s passed a new user twice", seed, user)
						}
						by[user] = true
					} else if fresh && user == owner[quiet] {
						delete(passed, quiet) // another of its connections took the turn
					}
				}
			}
			if held != s.held || len(owner) != s.Waiting() || len(s.users) != len(s.turns) {
				t.Fatalf("seed %d: %d held and %d waiting, want %d and %d", seed, s.held, s.Waiting(), held, len(owner))
			}
			if s.Waiting() == 0 && (len(s.users)+len(s.conns) > 0 || s.round != 0) {
				t.Fatalf("seed %d: queues remain: %v, %v", seed, s.users, s.conns)
			}
			if s.Waiting() > 0 && (s.turns[0].waiting == 0 || s.fitsLocked(s.turns[0].turns[0].waiters[0].weight)) {
				t.Fatalf("seed %d: lost wake-up", seed)
			}
		}
		if !s.TryAcquire(1) {
			t.Fatalf("seed %d: TryAcquire fails although nobody waits", seed)
		}
	}
}
