// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRenew_RestartsTheWholeTTL(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		defer m.lead()()
		m.grant(1, 10)
		for range 5 {
			time.Sleep(9 * time.Second)
			if ttl, err := m.renew(1); ttl != 10 || err != nil {
				t.Fatalf("renewed with %d, %v", ttl, err)
			}
			if left, err := m.keeper.Remaining(1); left != 10*time.Second || err != nil {
				t.Fatalf("%v left, %v", left, err)
			}
		}
		time.Sleep(10*time.Second - tick)
		m.wantAlive(1, true)
		time.Sleep(tick)
		m.wantAlive(1, false)
		if n := metricValue(t, m.metrics, "etcd_debugging_lease_renewed_total"); n != 5 {
			t.Errorf("%v renewals counted, want 5", n)
		}
	})
}

func TestRenew_FailsWhileTheExpiryIsProposed(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		defer m.lead()()
		m.grant(1, 10)
		release := m.holdProposals()
		time.Sleep(10 * time.Second)
		m.wantAlive(1, true)
		refused := make(chan error)
		go func() { _, err := m.renew(1); refused <- err }()
		time.Sleep(time.Second)
		if left, err := m.keeper.Remaining(1); left != 0 || err != nil {
			t.Errorf("%v left, %v; want none", left, err)
		}
		select {
		case err := <-refused:
			t.Errorf("got %v while the lease was in the table", err)
		default:
		}
		release()
		wantErr(t, <-refused, ErrNotFound)
		m.wantAlive(1, false)
	})
}

func TestRenew_EndsWithItsContext(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		defer m.lead()()
		m.grant(1, 10)
		defer m.holdProposals()()
		time.Sleep(10 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := m.keeper.Renew(ctx, 1)
		wantErr(t, err, context.DeadlineExceeded)
	})
}

func TestRenew_IsRecordedAfterACheckpointInFlight(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 3600)
		stop := m.lead()
		release := m.holdProposals()
		time.Sleep(5*time.Minute + time.Second)
		renewed := make(chan error)
		go func() { _, err := m.renew(1); renewed <- err }()
		synctest.Wait()
		if m.held != 1 {
			t.Errorf("%d proposals at once, want the checkpoint alone", m.held)
		}
		release()
		must(t, <-renewed)
		stop()
		if want := []map[int64]int64{{1: 3300}, {1: 3600}}; !slices.EqualFunc(m.checkpoints, want, maps.Equal) {
			t.Errorf("checkpoints %v, want %v", m.checkpoints, want)
		}
	})
}

func TestRenew_FailsIfItCannotBeRecorded(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 3600)
		defer m.lead()()
		time.Sleep(6 * time.Minute)
		fault := errors.New("no quorum")
		m.setFault(fault)
		_, err := m.renew(1)
		wantErr(t, err, fault)
		m.setFault(nil)
		_, err = m.renew(1)
		must(t, err)
		if last := m.checkpoints[len(m.checkpoints)-1]; last[1] != 3600 {
			t.Errorf("last checkpoint %v, want the whole time", last)
		}
	})
}

func TestRenew_FailsWithoutConfirmedLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 10)
		defer m.lead()()
		m.deposed = errors.New("another leads")
		_, err := m.renew(1)
		wantErr(t, err, ErrNotLeading)
		m.deposed = nil
		_, err = m.renew(1)
		must(t, err)
	})
}

// The successor of a deposed leader grants and renews leases that it does not know of.
func TestKeeper_SaysNothingAboutALeaseWithoutConfirmedLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		const known, unknown = 1, 2
		m.grant(known, 10)
		defer m.lead()()
		m.deposed = errors.New("another leads")
		_, err := m.renew(unknown)
		wantErr(t, err, ErrNotLeading)
		for _, id := range []int64{known, unknown} {
			_, err = m.keeper.Remaining(id)
			wantErr(t, err, ErrNotLeading)
		}
		m.deposed = nil
		_, err = m.renew(unknown)
		wantErr(t, err, ErrNotFound)
		_, err = m.keeper.Remaining(unknown)
		wantErr(t, err, ErrNotFound)
	})
}

func TestRenew_EndsWhenLeadershipIsLost(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 10)
		stop := m.lead()
		m.holdProposals()
		time.Sleep(10 * time.Second)
		refused := make(chan error)
		go func() { _, err := m.renew(1); refused <- err }()
		synctest.Wait()
		stop()
		wantErr(t, <-refused, ErrNotLeading)
		m.wantAlive(1, true)
	})
}
