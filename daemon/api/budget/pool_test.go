// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// memory is such that a 32nd is limit.
const memory = 32 * limit

// fillPool takes all of a pool that one user can get, and returns the accounts.
func fillPool(b *Budget, u User, p Pool, r Rank) (accounts []*Account) {
	for a := b.Connect(u); a.Take(p, r, 16<<10); a = b.Connect(u) {
		accounts = append(accounts, a)
	}
	return accounts
}

func TestPools_TogetherStayWithinTheTotal(t *testing.T) {
	for seed := range uint64(20) {
		random, limits := rand.New(rand.NewPCG(seed, 0)), Divide(memory)
		b := New(limits)
		var open []*Account
		for range 3000 {
			a, p := b.Connect(User{Name: fmt.Sprint(random.IntN(50))}), Pool(random.IntN(len(Bytes{})))
			if a.Take(p, Urgent, random.Int64N(limit<<random.IntN(5)/2)) {
				open = append(open, a)
			} else if i := random.IntN(2*len(open) + 1); i < len(open) {
				open[i].Close()
			}
			var sum int64
			for p, used := range b.Used() {
				sum += max(used, limits.Least[p])
			}
			if sum > limits.Total {
				t.Fatalf("seed %d: %v exceed %d", seed, b.Used(), limits.Total)
			}
		}
	}
}

func TestPools_GrowIntoIdleMemoryAndReturnIt(t *testing.T) {
	b := New(Divide(memory))
	for _, p := range []Pool{Sessions, Requests, Sessions} {
		accounts := fillPool(b, alice, p, Large)
		if used := b.Used()[p]; used < memory/5 {
			t.Errorf("pool %d of an idle process has %d of %d bytes", p, used, memory)
		}
		for _, a := range accounts {
			a.Close()
		}
	}
}

func TestPools_KeepTheirFreePartFromTheOthers(t *testing.T) {
	for _, order := range [][]Pool{{Sessions, Requests, Responses, Events}, {Events, Responses, Requests, Sessions}, {Requests, Sessions, Events, Responses}} {
		b := New(Divide(memory))
		for _, p := range order {
			fillPool(b, alice, p, Large)
		}
		if huge := b.Connect(alice); !huge.Take(Oversize, Large, b.Size(Oversize)) {
			t.Errorf("%v: the idle memory is not free", order)
		}
		for _, p := range order {
			if !b.Connect(alice).Take(p, Urgent, 16<<10) || !b.Connect(bob).Take(p, Small, 16<<10) || !b.Connect(User{Administrator: true}).Take(p, Large, limit/8) {
				t.Errorf("%v: pool %d has no room for a renewal, another user or the administrator", order, p)
			}
		}
	}
}

func TestClaim_IsGrantedInAPoolThatSessionsHaveShrunk(t *testing.T) {
	b := New(Divide(memory))
	largest := Large.Most(b.Size(Responses))
	fillPool(b, alice, Sessions, Urgent)
	fillPool(b, alice, Requests, Urgent)
	size := b.Size(Responses)
	if err := b.Connect(bob).Await(t.Context(), Responses, Large, largest); err != nil || size >= largest {
		t.Errorf("%v, for %d bytes in a pool of %d", err, largest, size)
	}
}

func TestOversize_AdmitsOneReservationAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(Divide(memory))
		first := b.Connect(alice)
		if !first.Take(Oversize, Large, limit) || !first.Extend(b.LargestOversize()-limit) || first.Extend(1) {
			t.Fatal("the holder must get exactly the idle memory")
		}
		first.Give(Oversize, b.LargestOversize()-1)
		second, granted := b.Connect(bob).Claim(Oversize, Large, limit, nil)
		if granted || first.Take(Oversize, Large, 1) {
			t.Error("a second reservation was admitted")
		}
		time.Sleep(3 * StallTimeout)
		b.CloseStalled(StallTimeout)
		first.Close()
		<-second.Granted()
		if second.Refused() {
			t.Error("a claim was refused while it waited for its turn")
		}
	})
}

func TestOversize_ClaimWaitsForOtherPoolsButNotForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(Divide(memory))
		calls := b.Connect(alice)
		calls.Force(Requests, 8*limit)
		c, granted := b.Connect(bob).Claim(Oversize, Large, b.LargestOversize(), nil)
		calls.Give(Requests, 8*limit)
		<-c.Granted()
		if granted || c.Refused() {
			t.Error("the claim must be granted when the requests have finished")
		}
		c.Release()

		calls.Force(Requests, 8*limit)
		time.AfterFunc(2*StallTimeout, func() { b.CloseStalled(StallTimeout) })
		if err := b.Connect(bob).Await(t.Context(), Oversize, Large, b.LargestOversize()); !errors.Is(err, ErrNoIdleMemory) || b.Used()[Oversize] != 0 {
			t.Errorf("got %v, and %v are used", err, b.Used())
		}
	})
}

// It keeps the other pools at their minimum, where calls are refused without waiting.
func TestOversize_StalledHolderIsClosedThoughNobodyWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(Divide(memory))
		holder := b.Connect(alice)
		holder.OnStall(holder.Close)
		holder.Take(Oversize, Large, 8*limit)
		for _, reads := range []bool{true, true, false} {
			b.CloseStalled(StallTimeout)
			if b.Used()[Oversize] == 0 {
				t.Fatal("a client that reads was closed")
			}
			time.Sleep(StallTimeout)
			if reads {
				holder.Progress(Oversize)
			}
		}
		b.CloseStalled(StallTimeout)
		if b.Used()[Oversize] != 0 {
			t.Error("the stalled client is open")
		}
	})
}
