// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/history"
)

// TestFaults_HistoryIsLinearizable injects faults one after another while
// clients work, and checks the responses of the clients.
func TestFaults_HistoryIsLinearizable(t *testing.T) {
	needRoot(t)
	c := startCluster(t, *clusterSize, program(t, ".build", "faults", "cleatd"))
	h := history.New(c.id)
	c.history = h
	clients := history.Start(h, history.Options{
		Seed: *seed, Interval: 25 * time.Millisecond, Members: *clusterSize,
		Dial:       func(member int) *clientv3.Client { return newClient(t, c.members[member].clientSocket()) },
		Requesters: 3, Lockers: 1, Leasers: 1, Watchers: 2,
	})
	t.Cleanup(clients.Stop)
	counts := map[string]int{}
	s := newSchedule(*clusterSize)
	for n := 1; h.Now() < *duration && !t.Failed(); n++ {
		c.runRound(n, s.nextRound(), counts)
	}
	c.awaitHealthy()
	clients.StopWriters()
	c.finish(clients)
	began := time.Now()
	result := c.checkHistory()
	report(t, result)
	t.Logf("%v: %s", h.Now().Round(time.Second), h.Summary())
	t.Logf("faults: %v", counts)
	t.Logf("%d revisions, %d of them from requests with unknown outcome; %d leases expired; checked in %v, porcupine: %s",
		result.Revisions, result.Resolved, result.ExpiredLeases, time.Since(began).Round(time.Millisecond), result.Porcupine)
}

// finish waits until the clients have finished.
func (c *cluster) finish(clients *history.Clients) {
	c.t.Helper()
	leader := c.awaitHealthy()
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*timeout)
	defer cancel()
	if err := clients.Finish(ctx, leader.client); err != nil {
		c.t.Fatalf("%v; the members' logs:\n%s", err, c.logs())
	}
}

// runRound injects faults together, removes them, and waits until the cluster
// is healthy again.
func (c *cluster) runRound(n int, faults []fault, counts map[string]int) {
	c.t.Helper()
	began := c.history.Now()
	before, _ := c.history.Writes()
	var undos []func()
	stops := false
	var duration time.Duration
	for _, d := range faults {
		undos = append(undos, d.nemesis.inject(c, d))
		counts[d.nemesis.name]++
		stops, duration = stops || d.nemesis.losesQuorum, max(duration, d.duration)
	}
	<-time.After(duration - (c.history.Now() - began))
	if !stops {
		c.awaitWrite(began)
	}
	for _, undo := range slices.Backward(undos) {
		undo()
	}
	leader := c.awaitHealthy()
	after, _ := c.history.Writes()
	c.t.Logf("%3d at %.1f s: %q; healthy after %.1f s, leader: member %d; %d writes, longest pause %.1f s", n, began.Seconds(), faults,
		(c.history.Now() - began).Seconds(), leader.index+1, after-before, c.history.LongestWritePause(began).Seconds())
}

// awaitWrite waits until a write that was sent after since is acknowledged.
func (c *cluster) awaitWrite(since time.Duration) {
	c.t.Helper()
	deadline := time.After(timeout)
	for !c.history.WroteSince(since) {
		_, more := c.history.Writes()
		select {
		case <-more:
		case <-time.After(time.Second): // a write may have come before the channel was read
		case <-deadline:
			c.t.Errorf("no write is acknowledged although there is a quorum; the members' logs:\n%s", c.logs())
			return
		}
	}
}

// putFiller puts a large value to fill disks. It may fail.
func (c *cluster) putFiller(m *member, value string) error {
	return history.NewClient(c.history, m.client).Do(putValue(fmt.Sprint(fillKeys, m.index), value))
}

func putValue(key, value string) history.Request {
	return history.Single(history.Step{Verb: history.Put, Key: key, Value: value})
}

// checkHistory reads the history from every member and checks the clients'
// answers against it.
func (c *cluster) checkHistory() *history.Result {
	c.t.Helper()
	c.awaitHealthy()
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*timeout)
	defer cancel()
	var members []*clientv3.Client
	for _, m := range c.members {
		members = append(members, m.client)
	}
	result, err := history.Check(ctx, c.history, members)
	if err != nil {
		c.t.Fatal(err)
	}
	return result
}

// report fails the test if the check has found violations.
func report(t *testing.T, r *history.Result) {
	t.Helper()
	counts := map[string]int{}
	for _, v := range r.Violations {
		counts[v.Rule]++
		if counts[v.Rule] <= 5 {
			t.Errorf("violation with -seed %d: %s: %s", *seed, v.Rule, v.Text)
		}
	}
	if len(counts) > 0 {
		t.Errorf("violations by rule: %v", counts)
	}
}
