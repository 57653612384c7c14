// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"maps"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

func TestKeeper_KnowsANewLeaseImmediately(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		defer m.lead()()
		m.grant(1, 10)
		if _, err := m.renew(1); err != nil {
			t.Error(err)
		}
		m.revoke(1)
		_, err := m.renew(1)
		wantErr(t, err, ErrNotFound)
		_, err = m.keeper.Remaining(1)
		wantErr(t, err, ErrNotFound)
	})
}

func TestKeeper_StartsNoLeaseBeforeItsGrant(t *testing.T) {
	for name, call := range map[string]func(*Keeper, *clocks){
		"takeDue":   func(k *Keeper, s *clocks) { k.takeDue(s) },
		"remaining": func(k *Keeper, _ *clocks) { _, _, _ = k.remaining(2) },
		"ByExpiry":  func(k *Keeper, _ *clocks) { _, _ = k.ByExpiry() },
	} {
		t.Run(name, func(t *testing.T) {
			k := newMember(t).keeper
			s, err := k.begin(first)
			must(t, err)

			s.changes.mu.Lock() // the keeper stalls before it takes the changes
			var calling sync.WaitGroup
			calling.Go(func() { call(k, s) })
			for k.mu.TryLock() {
				k.mu.Unlock()
				runtime.Gosched()
			}
			for stalled := k.now().after(time.Millisecond); k.now() < stalled; {
				runtime.Gosched()
			}
			grantedAt := k.now()
			s.changes.changes = []change{{lease: Lease{ID: 1, TTL: 10, Remaining: 10}}}
			s.changes.mu.Unlock()
			calling.Wait()

			if early := grantedAt.after(10*time.Second) - s.byID[1].deadline; early > 0 {
				t.Errorf("the lease expires %v before its TTL", time.Duration(early))
			}
		})
	}
}

func TestKeeper_LeaseGrantedAgainHasANewTTL(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		defer m.lead()()
		m.grant(1, 10)
		time.Sleep(9 * time.Second)
		m.revoke(1)
		m.grant(1, 20)
		time.Sleep(20*time.Second - tick)
		m.wantAlive(1, true)
		time.Sleep(tick)
		m.wantAlive(1, false)
	})
}

func TestLeadership_ShortLeaseRestartsWithItsTTL(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 60)
		stop := m.lead()
		time.Sleep(50 * time.Second)
		stop()
		_, err := m.renew(1)
		wantErr(t, err, ErrNotLeading)
		_, err = m.keeper.Remaining(1)
		wantErr(t, err, ErrNotLeading)
		time.Sleep(time.Hour) // there is no leader

		m.open()
		defer m.lead()()
		time.Sleep(60*time.Second - tick)
		m.wantAlive(1, true)
		time.Sleep(tick)
		m.wantAlive(1, false)
	})
}

func TestLeadership_LongLeaseRestartsFromItsCheckpoint(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 3600)
		m.grant(2, 300)
		stop := m.lead()
		time.Sleep(14 * time.Minute)
		stop()
		if want := []map[int64]int64{{1: 3300}, {1: 3000}}; !slices.EqualFunc(m.checkpoints, want, maps.Equal) {
			t.Fatalf("checkpoints %v, want %v", m.checkpoints, want)
		}
		m.open()
		defer m.lead()()
		time.Sleep(3000*time.Second - tick)
		m.wantAlive(1, true)
		time.Sleep(tick)
		m.wantAlive(1, false)
	})
}

func TestLeadership_RenewedLeaseIgnoresItsOldCheckpoint(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 3600)
		stop := m.lead()
		time.Sleep(11 * time.Minute)
		for range 3 {
			_, err := m.renew(1)
			must(t, err)
			time.Sleep(time.Minute)
		}
		stop()
		want := []map[int64]int64{{1: 3300}, {1: 3000}, {1: 3600}}
		if !slices.EqualFunc(m.checkpoints, want, maps.Equal) {
			t.Fatalf("checkpoints %v, want %v", m.checkpoints, want)
		}
		m.open()
		defer m.lead()()
		if left, err := m.keeper.Remaining(1); left != time.Hour || err != nil {
			t.Errorf("%v left, %v; want an hour", left, err)
		}
	})
}

func TestKeeper_ListsLeasesByExpiry(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		want := func(ids ...int64) {
			t.Helper()
			if got, err := m.keeper.ByExpiry(); err != nil || !slices.Equal(got, ids) {
				t.Errorf("got %v, %v, want %v", got, err, ids)
			}
		}
		_, err := m.keeper.ByExpiry()
		wantErr(t, err, ErrNotLeading)
		for id, ttl := range map[int64]int64{4: 600, 9: 60} {
			m.grant(id, ttl)
		}
		defer m.lead()()
		for _, id := range []int64{7, 2, 5} { // at the same time
			m.grant(id, 100)
		}
		want(9, 7, 2, 5, 4)
		time.Sleep(time.Second)
		_, err = m.renew(7)
		must(t, err)
		want(9, 2, 5, 7, 4)
		m.revoke(2)
		want(9, 5, 7, 4)
	})
}

func TestKeeper_LongestTTLDoesNotOverflow(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		time.Sleep(20 * 365 * 24 * time.Hour)
		defer m.lead()()
		m.grant(1, MaxTTL)
		time.Sleep(6 * time.Minute)
		m.wantAlive(1, true)
		if _, err := m.renew(1); err != nil {
			t.Error(err)
		}
		if left, _ := m.keeper.Remaining(1); left < 270*365*24*time.Hour {
			t.Errorf("%v left", left)
		}
	})
}

func TestKeeper_RunsOnlyOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		defer m.lead()()
		wantErr(t, m.keeper.Run(t.Context(), first), errRunning)
	})
}
