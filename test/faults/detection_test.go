// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"

	"github.com/cleatd/cleat/test/history"
)

// The tests in this file show that the history check detects violations in the
// histories of programs that each break one rule.

func TestBrokenReads_AreFound(t *testing.T) {
	c := startBroken(t, "broken_reads")
	leader := c.awaitHealthy()
	follower := c.others(leader)[0]
	writer := history.NewClient(c.history, newClient(t, leader.clientSocket()))
	reader := history.NewClient(c.history, newClient(t, follower.clientSocket()))
	mustDo(t, writer, putValue(history.Registers, writer.Value()))
	undo := c.network.Cut(c.network.AllOf(follower.index)...)
	for range 5 {
		mustDo(t, writer, putValue(history.Registers, writer.Value()))
		mustDo(t, reader, history.Single(history.Step{Verb: history.Get, Key: history.Registers}))
	}
	undo()
	result := c.checkHistory()
	wantViolation(t, result, history.RuleStale)
	if result.Porcupine != porcupine.Illegal {
		t.Errorf("porcupine says %s", result.Porcupine)
	}
}

func TestBrokenAcks_AreFound(t *testing.T) {
	c := startBroken(t, "broken_acks")
	for range 3 {
		leader := c.awaitHealthy()
		writer := history.NewClient(c.history, newClient(t, leader.clientSocket()))
		mustDo(t, writer, putValue(history.Registers, writer.Value()))
		killAll(c, fault{})()
	}
	wantViolation(t, c.checkHistory(), history.RuleLost)
}

func TestBrokenWatches_AreFound(t *testing.T) {
	c := startBroken(t, "broken_watches")
	writer := history.NewClient(c.history, newClient(t, c.members[0].clientSocket()))
	ctx, cancel := context.WithCancel(t.Context())
	w := history.NewWatcher(0)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		w.Run(ctx, c.history, newClient(t, c.members[1].clientSocket()))
	}()
	c.awaitEvents(w, 0)
	for n := range 5 {
		mustDo(t, writer, history.Request{Then: []history.Step{
			{Verb: history.Put, Key: history.Registers + "a", Value: writer.Value()},
			{Verb: history.Put, Key: history.Registers + "b", Value: writer.Value()},
		}})
		c.awaitEvents(w, 2*n+2)
	}
	cancel()
	<-ended
	wantViolation(t, c.checkHistory(), history.RuleWatch)
}

func startBroken(t *testing.T, name string) *cluster {
	t.Helper()
	needRoot(t)
	c := startCluster(t, 3, program(t, ".build", "faults", name))
	c.history = history.New(c.id)
	return c
}

// mustDo repeats a request until it is answered.
func mustDo(t *testing.T, c *history.Client, r history.Request) {
	t.Helper()
	var err error
	for range 10 {
		if err = c.Do(r); err == nil {
			return
		}
	}
	t.Fatal(err)
}

// awaitEvents waits until a watcher is open and has received so many events.
func (c *cluster) awaitEvents(w *history.Watcher, want int) {
	c.t.Helper()
	c.eventually("the watcher receives the events", func(context.Context) error {
		if events, open := w.Received(); !open || events < want {
			return fmt.Errorf("open %v, %d events received, want %d", open, events, want)
		}
		return nil
	})
}

// wantViolation fails unless the check has found a violation of the rule.
func wantViolation(t *testing.T, r *history.Result, rule string) {
	t.Helper()
	if !slices.ContainsFunc(r.Violations, func(v history.Violation) bool { return v.Rule == rule }) {
		t.Errorf("no violation of %q found, only %v", rule, r.Violations)
		return
	}
	for _, v := range r.Violations {
		t.Logf("found: %s: %s", v.Rule, v.Text)
	}
}
