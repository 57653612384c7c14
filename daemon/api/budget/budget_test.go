// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const limit = 1 << 20

var alice, bob = User{Name: "alice"}, User{Name: "bob"}

func fixed(sizes Bytes) Limits { return Limits{Least: sizes, Most: sizes} }

func newBudget() *Budget { return New(fixed(Bytes{limit, limit, limit, limit})) }

// fill takes all that one account can get, and returns how much that is.
func fill(a *Account, r Rank) (bytes int64) {
	for a.Take(Sessions, r, 256) {
		bytes += 256
	}
	return bytes
}

// fillAsUser is fill with any number of connections.
func fillAsUser(b *Budget, u User, r Rank) (bytes int64) {
	for b.Connect(u).Take(Sessions, r, 256) {
		bytes += 256
	}
	return bytes
}

func TestTake_SharesOfAConnectionAndOfAUser(t *testing.T) {
	for rank, want := range map[Rank][2]int64{Urgent: {90, 95}, Small: {82, 91}, Medium: {74, 87}, Large: {68, 83}, Spare: {30, 50}} {
		conn, user := fill(newBudget().Connect(alice), rank), fillAsUser(newBudget(), alice, rank)
		if got := [2]int64{(100*conn + limit/2) / limit, (100*user + limit/2) / limit}; got != want {
			t.Errorf("rank %d: %v percent, want %v", rank, got, want)
		}
		if !newBudget().Connect(alice).Take(Sessions, rank, rank.Most(limit)) {
			t.Errorf("rank %d: the largest reservation does not fit", rank)
		}
	}
}

func TestTake_LeavesRoomForOthers(t *testing.T) {
	b := newBudget()
	first := b.Connect(alice)
	fill(first, Large)
	if fill(first.Part(), Large) != 0 || !first.Take(Sessions, Small, 256) {
		t.Error("a part has a share of its own, or large reservations have left no room for small ones")
	}
	if fillAsUser(b, alice, Small) == 0 || !b.Connect(bob).Take(Sessions, Small, limit/32) {
		t.Error("one connection or user has left no room for another")
	}
	for i := range 1000 {
		fillAsUser(b, User{Name: fmt.Sprint(i)}, Small)
	}
	if !b.Connect(User{Name: "late"}).Take(Sessions, Urgent, limit/100) {
		t.Error("many users have left no room for a renewal")
	}
	first.Force(Sessions, 10*limit)
	if !b.Connect(User{Administrator: true}).Take(Sessions, Large, limit/8) {
		t.Error("the administrator has no room")
	}
}

// After a broken connection gRPC returns its unsent buffers late or never.
func TestClose_ReleasesEverythingOnce(t *testing.T) {
	b := newBudget()
	conn := b.Connect(alice)
	closed, open := conn.Part(), conn.Part()
	for _, a := range []*Account{conn, closed, open} {
		a.Force(Events, 100)
	}
	closed.Close()
	closed.Give(Events, 100)
	if used := b.Used()[Events]; used != 200 {
		t.Errorf("%d bytes are used after a part was closed", used)
	}
	conn.Close()
	open.Give(Events, 50)
	open.Close()
	conn.Take(Requests, Small, 1)
	conn.Close()
	if b.Used() != (Bytes{}) || len(b.byUser) != 0 {
		t.Errorf("%v are used by %d users", b.Used(), len(b.byUser))
	}
}

func TestAwait_NeverExceedsThePoolAndServesEverybody(t *testing.T) {
	b := newBudget()
	var group sync.WaitGroup
	for i := range uint64(8) {
		group.Go(func() {
			a, random := b.Connect(User{Name: fmt.Sprint(i % 3)}), rand.New(rand.NewPCG(i, 0))
			for range 200 {
				n := random.Int64N(Large.Most(limit))
				if err := a.Await(t.Context(), Responses, Large, n); err != nil || b.Used()[Responses] > limit {
					t.Errorf("%v, with %d bytes used", err, b.Used()[Responses])
				}
				a.Give(Responses, n)
			}
		})
	}
	group.Wait()
	if claims := len(b.Waiting(Responses)); claims != 0 || b.Used() != (Bytes{}) {
		t.Errorf("%d claims wait, and %v are used", claims, b.Used())
	}
}

func TestAwait_ReturnsTheContextsCause(t *testing.T) {
	b, cause := New(fixed(Bytes{})), errors.New("gone")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(cause)
	err := b.Connect(alice).Await(ctx, Events, Large, limit)
	if claims := len(b.Waiting(Events)); !errors.Is(err, cause) || claims != 0 {
		t.Errorf("got %v, and %d claims wait", err, claims)
	}
}

func TestResize_ServesClaimsAndKeepsReservations(t *testing.T) {
	b := New(fixed(Bytes{}))
	a := b.Connect(alice)
	c, _ := a.Claim(Events, Large, limit/2, nil)
	b.Resize(fixed(Bytes{Events: limit}))
	<-c.Granted()
	b.Resize(fixed(Bytes{Events: limit / 2}))
	if _, granted := a.Claim(Events, Large, limit/4, c); !granted || a.Take(Events, Large, limit/4) {
		t.Error("a claim was lost, or the smaller limit does not apply")
	}
}

func TestResize_StrandsNoClaim(t *testing.T) {
	b := newBudget()
	first, _ := b.Connect(alice).Claim(Events, Large, limit/2, nil)
	second, _ := b.Connect(alice).Claim(Events, Large, limit/2, nil)
	b.Resize(fixed(Bytes{Events: limit / 10}))
	first.Release()
	<-second.Granted()
}

func TestClaim_HasPriorityOverItsUserForASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		b.Connect(bob).Force(Responses, limit/2)
		b.Connect(alice).Claim(Responses, Large, limit/2, nil)
		later, granted := b.Connect(alice).Claim(Responses, Large, 1, nil)
		if granted || !b.Connect(alice).Take(Responses, Small, 1) || !b.Connect(bob).Take(Responses, Large, 1) {
			t.Error("only large reservations of the same user must wait")
		}
		start := time.Now()
		<-later.Granted()
		if time.Since(start) != priorityTime {
			t.Errorf("the later claim overtook after %v", time.Since(start))
		}
	})
}

func TestClaim_BehindItsOwnConnectionDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		full := b.Connect(alice)
		full.Force(Responses, limit/2)
		c, _ := full.Claim(Responses, Large, limit/2, nil)
		defer c.Release()
		if full.Take(Responses, Large, 1) || !b.Connect(alice).Take(Responses, Large, 1) {
			t.Error("only its own connection must wait")
		}
	})
}

func TestGive_GrantsAClaimAsSoonAsItFits(t *testing.T) {
	for _, rank := range []Rank{Urgent, Large, Spare} {
		for _, step := range []int64{7, 512} {
			a := newBudget().Connect(alice)
			a.Force(Events, limit)
			c, granted := a.Claim(Events, rank, limit/8, nil)
			for ; !granted; granted = c.held {
				if a.fitsLocked(Events, rank, limit/8) {
					t.Fatalf("rank %d, returns of %d bytes: the claim fits, but waits", rank, step)
				}
				a.Give(Events, step)
			}
		}
	}
}

// Otherwise a steady flow of spare reservations would starve the claim.
func TestClaim_HasPriorityOverSpareReservationsOfEverybody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		writes := b.Connect(bob)
		writes.Force(Responses, limit/4)
		c, granted := b.Connect(alice).Claim(Responses, Large, limit/8*5, nil)
		defer c.Release()
		if granted || writes.Take(Responses, Spare, 1) {
			t.Error("a spare reservation has overtaken the claim")
		}
	})
}

func TestOverdraw_TakesNoRoomFromOthers(t *testing.T) {
	b := newBudget()
	full, other := b.Connect(alice), b.Connect(bob)
	taken := fill(full, Small)
	full.Overdraw(Sessions, Small, limit)
	if full.Take(Sessions, Small, 256) || !other.Take(Sessions, Large, limit/16) {
		t.Error("only the overdrawn connection must be refused")
	}
	other.Close()
	full.Overdraw(Sessions, Small, -limit/2)
	if b.Used()[Sessions] != taken+limit/2 || fill(b.Connect(bob), Small) > limit-taken {
		t.Errorf("a return has made room that does not exist: %v", b.Used())
	}
	full.Close()
	full.Overdraw(Sessions, Small, limit)
	if b.excess != (Bytes{}) {
		t.Errorf("an excess of %v is left", b.excess)
	}
}

// One large value for thousands of streams must not take a scan of them all for each.
func TestClaim_LongQueueIsServedInOrderAndInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		var claims []*Claim
		for range 1000 {
			c, _ := b.Connect(alice).Claim(Events, Medium, limit/100, nil)
			claims = append(claims, c)
		}
		waiting := len(b.Waiting(Events))
		claims[0].Release()
		claims[1].Release()
		late, granted := b.Connect(alice).Claim(Events, Medium, limit/100, nil)
		if granted || len(b.Waiting(Events)) != waiting+1 {
			t.Error("each release has scanned the queue, or a new claim has overtaken it")
		}
		for _, c := range append(claims[2:], late) {
			<-c.Granted()
			c.Release()
		}
	})
}
