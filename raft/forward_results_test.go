// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
)

// A follower's callers, and those whose commands share a call with a large one,
// get their results although no response could carry them.
func TestForwardResults_OfAnySize(t *testing.T) {
	c := newCluster(t)
	c.with, c.responseLimit = steady, largeResults
	c.startVoters()
	var callers sync.WaitGroup
	for id, m := range c.members {
		for caller := range 8 {
			callers.Go(func() {
				for i := range 5 {
					command := fmt.Sprintf("%d-%d-%d", id, caller, i)
					if i%2 == 0 {
						command = largeCommand + command
					}
					result, err := m.Propose(timeout(t), []byte(command))
					if err != nil {
						t.Errorf("member %d: %v", id, err)
						return
					}
					_, got, _ := strings.Cut(string(bytes.TrimRight(result, "\x00")), ":")
					if large := len(result) > largeResults; got != command || large != (i%2 == 0) {
						t.Errorf("member %d: %d bytes for %q begin with %q", id, len(result), command, got)
					}
				}
			})
		}
	}
	callers.Wait()
	c.agree(t)
	for _, m := range c.members {
		eventually(t, func() error {
			m.forwarder.mu.Lock()
			defer m.forwarder.mu.Unlock()
			if n := len(m.forwarder.sent); n != 0 {
				return fmt.Errorf("member %d keeps results for %d batches that are answered", m.config.Member, n)
			}
			return nil
		})
	}
}

// Two callers propose the same command, and each gets its own result.
func TestForwardResults_OfEqualCommands(t *testing.T) {
	c := steadyVoters(t)
	var mu sync.Mutex
	results := map[string]bool{}
	var callers sync.WaitGroup
	for _, m := range c.members {
		for range 4 {
			callers.Go(func() {
				result, err := m.Propose(timeout(t), []byte(largeCommand))
				if err != nil {
					t.Error(err)
				}
				mu.Lock()
				defer mu.Unlock()
				results[string(bytes.TrimRight(result, "\x00"))] = true
			})
		}
	}
	callers.Wait()
	if len(results) != 12 {
		t.Errorf("12 callers have %d different results", len(results))
	}
}

// One that is too large for the response does not take the others with it.
func TestForwardResults_TooLargeForTheResponse(t *testing.T) {
	response := appendOutcome([]byte{2}, outcome{index: 7, result: make([]byte, maxProposeResponse)}, maxProposeResponse)
	response = appendOutcome(response, outcome{index: 7, result: []byte("small")}, maxProposeResponse)
	outs, err := decodeOutcomes(response, 2)
	if err != nil || !errors.Is(outs[0].err, ErrUnknown) || string(outs[1].result) != "small" {
		t.Errorf("%+v, %v", outs, err)
	}
}

func TestForwardResults_MarkedGroupIsDecoded(t *testing.T) {
	for _, count := range []int{1, 2, 127, 128, 300, 1 << 14} {
		var batch []*proposal
		for i := range count {
			batch = append(batch, &proposal{command: fmt.Appendf(nil, "%d", i)})
		}
		commands, err := appendGroup(nil, acceptIndexes(encodeGroup(batch)))
		if err != nil || len(commands) != count || string(commands[count-1]) != fmt.Sprint(count-1) {
			t.Errorf("%d commands: read %d, %v", count, len(commands), err)
		}
	}
}

// The leader finds the entry's results large because of one that the follower has
// left out.
func TestForwardResults_AreKeptBesideUnawaitedOnes(t *testing.T) {
	f := newForwarder(&core{queue: newProposalQueue()})
	own, other := []byte("own"), []byte("other")
	sent := f.noteSent(encodeGroup([]*proposal{{command: own}}))
	if f.unawaited(own) || !f.unawaited(other) {
		t.Error("only the forwarded command is awaited")
	}
	f.keepResults(Entry{Index: 7, Commands: [][]byte{other, own}}, [][]byte{nil, []byte("result")})
	if out := f.keptResult(sent, outcome{index: 7, position: 1}); out.err != nil || string(out.result) != "result" {
		t.Errorf("%q, %v", out.result, out.err)
	}
	f.forget(sent)
	if !f.unawaited(own) {
		t.Error("an answered command is still awaited")
	}
}
