// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

func TestRotation_ChoosesTheNextMemberToRenew(t *testing.T) {
	here, moved, away := MemberRotation{TrustsBoth: true}, MemberRotation{TrustsBoth: true, Renewed: true}, MemberRotation{}
	for name, c := range map[string]struct {
		members    []MemberRotation // with the ids 1, 2, 3
		turns      []uint64
		soon, late uint64
	}{
		"the first member":                     {[]MemberRotation{here, here, here}, nil, 1, 1},
		"the next after the first has renewed": {[]MemberRotation{moved, here, here}, []uint64{1}, 2, 2},
		"one at a time":                        {[]MemberRotation{here, here, here}, []uint64{1}, 0, 2},
		"available members first":              {[]MemberRotation{away, here, here}, nil, 2, 2},
		"an unavailable member last":           {[]MemberRotation{away, moved, moved}, []uint64{2, 3}, 0, 1},
		"no second wait for a slow member":     {[]MemberRotation{here, moved, here}, []uint64{1, 2}, 3, 3},
		"all have renewed":                     {[]MemberRotation{moved, moved, moved}, []uint64{1, 2, 3}, 0, 0},
		"all were selected":                    {[]MemberRotation{away, moved, here}, []uint64{2, 3, 1}, 0, 0},
	} {
		for n := range c.members {
			c.members[n].ID = uint64(n + 1)
		}
		var given renewalSchedule
		r, now := &rotation{Since: 7, MayRenew: c.turns}, time.Now()
		if got := given.next(r, c.members, now); got != c.soon {
			t.Errorf("%s: %d, want %d", name, got, c.soon)
		}
		if got := given.next(r, c.members, now.Add(renewalTimeout)); got != c.late {
			t.Errorf("%s, later: %d, want %d", name, got, c.late)
		}
	}
}

func TestRotation_BlockersDistinguishWaitingMembers(t *testing.T) {
	r := Rotation{Step: StepIssuing, Members: []MemberRotation{{ID: 1, TrustsBoth: true}, {ID: 2, TrustsBoth: true, MayRenew: true}, {ID: 3, TrustsBoth: true, MayRenew: true, Renewed: true}}}
	why := r.Blockers()
	if len(why) != 2 || !strings.Contains(why[0], "after the others") || !strings.Contains(why[1], "unlock its CA") {
		t.Errorf("blockers %q", why)
	}
}

// One member is locked and cannot renew, and one is down. Neither delays the others
// for long, and both may renew when they can.
func TestRotation_RenewsOneMemberAfterTheOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 4)
		f.run()
		ctx, first, locked := t.Context(), f.members[0], f.members[1]
		if err := first.Rotate(ctx, RotateRoot, StepTrusted); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		f.waitsAt(StepTrusted)
		if err := locked.Lock(ctx, false); err != nil {
			t.Fatal(err)
		}
		if err := first.Resume(ctx, ""); err != nil {
			t.Fatal(err)
		}
		pass(renewalTimeout / 2)
		var missing []uint64 // that were allowed to renew, and have not
		for _, m := range f.caStatus().Rotation.Members {
			if m.MayRenew && !m.Renewed {
				missing = append(missing, m.ID)
			}
		}
		if !slices.Equal(missing, []uint64{2}) {
			t.Errorf("%v may renew at the same time, want only the locked member", missing)
		}
		pass(renewalTimeout)
		for n, m := range f.caStatus().Rotation.Members {
			want := f.members[n] != locked
			if m.Renewed != want || f.members[n].ca().issued(leafOf(f.members[n])) != want {
				t.Errorf("after the locked member's timeout: %+v", m)
			}
		}
		if err := locked.Unlock(ctx, nil); err != nil {
			t.Fatal(err)
		}
		pass(certificate.RenewalDelays(DefaultMemberTTL).Max)
		if s := f.caStatus(); s.Rotation != nil {
			t.Errorf("the rotation has not ended: %+v", s.Rotation)
		}
	})
}

// Whenever all members crash during a rotation, at any call to the ledger and before
// or after it took effect, each accepts the others with the files that it has, and
// the rotation continues under another leader.
func TestRotation_ContinuesAfterACrashAnywhere(t *testing.T) {
	for n, ended := 1, false; !ended; n += 7 { // trying every call would take a minute
		synctest.Test(t, func(t *testing.T) { ended = rotateWithCrash(t, n, n%2 == 0) })
		if t.Failed() {
			t.Fatalf("the members crashed at call %d", n)
		}
	}
}

// rotateWithCrash returns true if the rotation ended before its n-th call.
func rotateWithCrash(t *testing.T, n int, after bool) bool {
	f := newFleet(t, 3)
	l, old := f.configs[0].Ledger.(*ledgertest.Memory), f.members[0].ca().root
	end := f.runAll(0)
	pass(time.Second)
	l.Lock()
	l.EndsAt, l.FailAfter = l.Calls+n, after
	l.Unlock()
	err := f.members[1].Rotate(t.Context(), RotateRoot, "")
	pass(time.Second)
	end()
	over := l.Calls < l.EndsAt
	l.EndsAt = 0

	for i, c := range f.configs {
		c.Offline = true
		f.members[i] = open(t, c)
	}
	f.accepted("after the power cut", nil)
	defer f.runAll(2)()
	if err != nil {
		if err := f.members[1].Rotate(t.Context(), RotateRoot, ""); err != nil && !errors.Is(err, ErrRotationInProgress) {
			t.Error(err)
		}
	}
	pass(3 * time.Minute)
	if s := f.caStatus(); s.Rotation != nil || len(s.Roots) != 1 || s.Roots[0].Equal(old) {
		t.Errorf("the rotation has not ended: %+v", s.Rotation)
	}
	f.accepted("afterwards", nil)
	return over
}

// runAll runs all members, one of them as the leader, until end is called.
func (f *fleet) runAll(leader int) (end func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var all sync.WaitGroup
	for _, a := range f.members {
		all.Go(func() { _ = a.Run(ctx) })               // returns nil
		all.Go(func() { _ = a.FollowRevocations(ctx) }) // fails with the ledger, as in the daemon
	}
	all.Go(func() { _ = f.members[leader].RunRotation(ctx, f) }) // returns nil
	return func() { cancel(); all.Wait() }
}
