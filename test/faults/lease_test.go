// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/history"
)

// TestLease_IsNotRenewedByAPausedLeader pauses a leader that keeps leases alive
// until the others have elected a new one. After it resumes, no lease may
// expire before the TTL that any member promised.
func TestLease_IsNotRenewedByAPausedLeader(t *testing.T) {
	needRoot(t)
	c := startCluster(t, 3, program(t, ".build", "faults", "cleatd"))
	c.history = history.New(c.id)
	leader := c.awaitHealthy()
	other := c.others(leader)[0]
	ctx, cancel := context.WithCancel(t.Context())
	var watch, keep sync.WaitGroup
	watch.Go(func() { history.NewWatcher(1).Run(ctx, c.history, other.client) })
	leases := c.grantLeases(leader, 50)

	leader.process.signal(t, syscall.SIGSTOP)
	c.awaitNewLeader(other, leader)
	<-time.After(time.Second) // the old leader's lease times are late by this much
	for lease, k := range leases {
		keep.Go(func() { _ = k.KeepAlive(lease) }) // the history records the TTL
	}
	c.keepWriting(other, time.Second) // gives the keep-alives time to reach the old leader
	leader.process.signal(t, syscall.SIGCONT)
	keep.Wait()

	expired, stop := context.WithTimeout(t.Context(), timeout)
	defer stop()
	if err := history.AwaitLeaseExpiry(expired, other.client); err != nil {
		t.Fatal(err)
	}
	cancel()
	watch.Wait()
	report(t, c.checkHistory())
}

// grantLeases grants n leases at a member, each with its own client and already
// kept alive once.
func (c *cluster) grantLeases(m *member, n int) map[int64]*history.Client {
	c.t.Helper()
	leases := map[int64]*history.Client{}
	for id := range n {
		k := history.NewClient(c.history, newClient(c.t, m.clientSocket()))
		lease, err := k.Grant(4)
		if err != nil {
			c.t.Fatal(err)
		}
		mustDo(c.t, k, history.Single(history.Step{
			Verb: history.Put, Key: fmt.Sprint(history.Leased, id), Value: k.Value(), Lease: lease,
		}))
		if err := k.KeepAlive(lease); err != nil {
			c.t.Fatal(err)
		}
		leases[lease] = k
	}
	return leases
}

// awaitNewLeader waits until a member knows a leader other than old.
func (c *cluster) awaitNewLeader(m, old *member) {
	c.t.Helper()
	c.eventually("the member knows the new leader", func(ctx context.Context) error {
		s, err := m.client.Status(ctx, m.client.Endpoints()[0])
		if err == nil && (s.Leader == old.id || s.Leader == 0) {
			err = errors.New("it does not know a new leader")
		}
		return err
	})
}

// keepWriting puts keys at a member for a while.
func (c *cluster) keepWriting(m *member, span time.Duration) {
	c.t.Helper()
	w := history.NewClient(c.history, m.client)
	for since := c.history.Now(); c.history.Now() < since+span; {
		mustDo(c.t, w, putValue(history.Registers, w.Value()))
	}
}
