// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// leaseCounts is a table of leases that only counts.
type leaseCounts struct {
	byOwner map[string]int
	all     int
}

func newLeaseCounts() *leaseCounts { return &leaseCounts{byOwner: map[string]int{}} }

func (c *leaseCounts) Count(owner string) (owned, all int) { return c.byOwner[owner], c.all }

func (c *leaseCounts) add(owner string, n int) {
	c.byOwner[owner] += n
	c.all += n
}

// leak grants leases to an owner until one is refused.
func (c *leaseCounts) leak(a *Controller, owner string) (granted int, refusal error) {
	for ; ; granted++ {
		done, err := a.AdmitLease(owner, c)
		if err != nil {
			return granted, err
		}
		c.add(owner, 1)
		done()
	}
}

// The manual has these figures.
func TestLeases_EachLeakingUserLeavesRoom(t *testing.T) {
	a, leases := newController(), newLeaseCounts()
	for i, want := range []int{436_906, 48_545, 5394, 1024, 1024} {
		owner := fmt.Sprint("user", i)
		got, err := leases.leak(a, owner)
		if got != want || !strings.Contains(err.Error(), fmt.Sprintf("share of %d leases", want)) ||
			!strings.Contains(err.Error(), `cleatctl lease revoke --owner "`+owner) {
			t.Errorf("%s gets %d leases, want %d: %v", owner, got, want, err)
		}
	}
	if leases.all > a.leaseRoom() {
		t.Errorf("%d leases in a room of %d", leases.all, a.leaseRoom())
	}
}

func TestLeases_AnyNumberOfUsersIsBounded(t *testing.T) {
	a, leases := newController(), newLeaseCounts()
	for i := range 500 {
		if got, err := leases.leak(a, fmt.Sprint("early", i)); got < 1024 {
			t.Fatalf("user %d gets %d leases: %v", i, got, err)
		}
	}
	var err error
	for i := range 100 {
		_, err = leases.leak(a, fmt.Sprint("late", i))
	}
	if leases.all != 2*a.leaseRoom() || !errors.Is(err, ErrTooManyLeases) {
		t.Errorf("%d leases in a room of %d: %v", leases.all, a.leaseRoom(), err)
	}
}

func TestLeases_TableThatOthersHaveFilledLeavesRoom(t *testing.T) {
	large := newController()
	large.SetLimits(LimitsFor(2<<30, 2))
	for name, fill := range map[string]func(*leaseCounts){
		"a member with twice the memory": func(c *leaseCounts) { c.add("noisy", large.LeaseLimit(0)) },
		"leases without an owner":        func(c *leaseCounts) { c.add("", newController().leaseRoom()) },
	} {
		a, leases := newController(), newLeaseCounts()
		fill(leases)
		for owner := range leases.byOwner {
			if got, _ := leases.leak(a, owner); got != 0 {
				t.Errorf("%s: %q gets %d more leases", name, owner, got)
			}
		}
		if got, err := leases.leak(a, "quiet"); got != 1024 {
			t.Errorf("%s: another user gets %d leases: %v", name, got, err)
		}
	}
}

func TestLeases_GrantsInFlightCount(t *testing.T) {
	a, leases := newController(), newLeaseCounts()
	a.SetLimits(LimitsFor(32<<20, 2))
	var inFlight []func()
	for _, owner := range []string{"alice", "bob"} {
		others := len(inFlight)
		for done, err := a.AdmitLease(owner, leases); err == nil; done, err = a.AdmitLease(owner, leases) {
			inFlight = append(inFlight, done)
		}
		if got := len(inFlight) - others; got != a.LeaseLimit(others) {
			t.Errorf("%s has %d grants in flight, want %d", owner, got, a.LeaseLimit(others))
		}
	}
	for _, done := range inFlight { // they have all failed
		done()
	}
	if got, _ := leases.leak(a, "alice"); got != a.LeaseLimit(0) || len(a.grants.byOwner) != 0 {
		t.Errorf("afterwards %d leases are granted, with %v in flight", got, a.grants.byOwner)
	}
}
