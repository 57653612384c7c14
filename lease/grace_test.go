// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"context"
	"errors"
	"testing"
	"time"
)

// takeOver begins a grace period for the leases that the member has.
func (m *member) takeOver() {
	m.t.Helper()
	grace, replace := m.table.BeginGrace()
	for _, l := range replace {
		must(m.t, m.table.Replace(m.disk, l))
	}
	m.grace = grace
}

func (m *member) readGrace() (Grace, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.grace, nil
}

func (m *member) shortenGrace(ctx context.Context, left time.Duration) error {
	if err := m.propose(ctx); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.grace.Left = min(m.grace.Left, left)
	return nil
}

// wantExpiry requires that a lease expires exactly at a time.
// It must run in a synctest bubble, where the sleeps take no real time.
func (m *member) wantExpiry(id int64, at time.Time) {
	m.t.Helper()
	time.Sleep(time.Until(at) - tick)
	m.wantAlive(id, true)
	time.Sleep(tick)
	m.wantAlive(id, false)
}

func TestGrace_DelaysOnlyInheritedLeasesThatNobodyRenews(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		const idle, shortest, renewed, later = 1, 2, 3, 4
		m.grant(idle, 10)
		m.grant(shortest, 1)
		m.grant(renewed, 10)
		m.takeOver()
		began := time.Now()
		defer m.lead()()
		m.grant(later, 20)
		m.wantExpiry(later, began.Add(20*time.Second))
		time.Sleep(time.Second / 3)
		_, err := m.renew(renewed)
		must(t, err)
		m.wantExpiry(renewed, time.Now().Add(10*time.Second))
		m.wantExpiry(shortest, began.Add(GracePeriod+time.Second))
		m.wantExpiry(idle, began.Add(GracePeriod+9*time.Second))
	})
}

func TestGrace_IsNeitherLostNorExtendedByRestarts(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		const idle, renewed, later = 1, 2, 3
		m.grant(idle, 10)
		m.grant(renewed, 10)
		m.takeOver()
		began := time.Now()
		stop := m.lead()
		_, err := m.renew(renewed)
		must(t, err)
		m.grant(later, 100)
		l, _ := m.table.Lookup(later)
		must(t, m.checkpoint(t.Context(), first, map[Ref]int64{l.Ref(): 20}))
		stop = m.restart(stop, 0)
		m.wantExpiry(renewed, began.Add(10*time.Second))
		m.wantExpiry(later, began.Add(20*time.Second))
		for time.Since(began) < GracePeriod {
			time.Sleep(5 * time.Second)
			m.wantAlive(idle, true)
			stop = m.restart(stop, 0)
		}
		defer stop()
		m.wantExpiry(idle, began.Add(GracePeriod+9*time.Second))
	})
}

func TestGrace_IsRecordedAsOverAfterFailedProposals(t *testing.T) {
	inBubble(t, func(t *testing.T, m *member) {
		m.grant(1, 1000)
		m.takeOver()
		m.setFault(errors.New("no quorum"))
		defer m.lead()()
		time.Sleep(GracePeriod + time.Second)
		m.setFault(nil)
		time.Sleep(2 * maxBackOff)
		if g, _ := m.readGrace(); g.Left != 0 {
			t.Errorf("%v are left", g.Left)
		}
	})
}
