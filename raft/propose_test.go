// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestPropose_ReturnsEachCallersResult(t *testing.T) {
	m := open(t, t.TempDir())
	var callers sync.WaitGroup
	for i := range 100 {
		callers.Go(func() {
			for j := range 20 {
				line := fmt.Sprintf("caller %d line %d", i, j)
				result, err := m.Propose(timeout(t), []byte(line))
				if err != nil {
					t.Errorf("propose: %v", err)
					return
				}
				if _, got, _ := strings.Cut(string(result), ":"); got != line {
					t.Errorf("result %q for %q", result, line)
				}
			}
		})
	}
	callers.Wait()
	if got := len(m.state.commands()); got != 2000 {
		t.Fatalf("%d commands, want 2000", got)
	}
	if m.state.applies >= 2000 {
		t.Errorf("%d calls of Apply for 2000 commands: nothing was grouped", m.state.applies)
	}
}

func TestPropose_RefusesLargeCommands(t *testing.T) {
	m := open(t, t.TempDir())
	if _, err := m.Propose(timeout(t), make([]byte, maxCommandBytes+1)); !errors.Is(err, ErrTooLarge) {
		t.Fatalf("err %v, want ErrTooLarge", err)
	}
}

func TestPropose_FailsWithoutAMajority(t *testing.T) {
	c := threeVoters(t)
	old := c.leader()
	old.write(t, "before")
	c.isolate(old.config.Member, c.ids(), true)
	ctx, cancel := context.WithTimeout(t.Context(), 3*testElectionTimeout)
	defer cancel()
	if _, err := old.Propose(ctx, []byte("lost")); err == nil {
		t.Error("a leader that was cut off acknowledged a command")
	}
	if err := old.AwaitReadIndex(ctx); !errors.Is(err, ErrNoLeader) {
		t.Errorf("sync: %v, want ErrNoLeader", err)
	}
	c.others(old.config.Member)[0].write(t, "after")
	c.isolate(old.config.Member, c.ids(), false)
	c.agree(t, "before", "after")
	if got := len(old.state.commands()); got != 2 {
		t.Errorf("%d commands, want those of the majority", got)
	}
}

// A hanging write blocks hraft's main loop. Callers still return when their
// contexts end, and the age of the write is known.
func TestPropose_ReturnsWhileTheDiskHangs(t *testing.T) {
	var hang atomic.Pointer[chan struct{}]
	began := make(chan struct{}, 1)
	m := open(t, t.TempDir(), func(c *Config) {
		c.faults.log = func(s logstore.Store) logstore.Store {
			return &faultyLog{Store: s, after: noError, before: func() error {
				if gate := hang.Load(); gate != nil {
					began <- struct{}{}
					<-*gate
				}
				return nil
			}}
		}
	})
	m.sync(t)
	gate := make(chan struct{})
	hang.Store(&gate)
	ctx, cancel := context.WithCancel(t.Context())
	first := make(chan error, 1)
	go func() {
		_, err := m.Propose(ctx, []byte("first"))
		first <- err
	}()
	receive(t, began)
	second := make(chan error, 1)
	go func() {
		_, err := m.Propose(ctx, []byte("second"))
		second <- err
	}()
	eventually(t, func() error {
		if m.queue.pending() < 2 {
			return errors.New("the second is not queued")
		}
		return nil
	})
	if m.store.Log.WriteAge() <= 0 {
		t.Error("the running write has no age")
	}
	cancel()
	if err := receive(t, first); !errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) {
		t.Errorf("first: %v, want ErrUnknown and the context's error", err)
	}
	if err := receive(t, second); errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) {
		t.Errorf("second: %v, want only the context's error", err)
	}
	hang.Store(nil)
	close(gate)
	eventually(t, func() error {
		if age := m.store.Log.WriteAge(); age != 0 {
			return fmt.Errorf("no write runs, but it has the age %s", age)
		}
		return nil
	})
}

// lostFuture is hraft's answer for an entry of a deposed leader, which its
// successor may commit.
type lostFuture struct{ hraft.ApplyFuture }

func (lostFuture) Error() error { return hraft.ErrLeadershipLost }

// Only the caller can find out whether the command was applied.
func TestPropose_DoesNotRepeatAnUnknownOutcome(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	p := proposalOf(0)
	p.command = []byte("perhaps")
	g, err := m.queue.enqueue(p)
	if err != nil || g == nil {
		t.Fatalf("group %v, %v", g, err)
	}
	m.queue.setData(g, encodeGroup(g.proposals))
	m.submitted <- submission{g, lostFuture{}}
	if out := receive(t, p.done); !errors.Is(out.err, ErrUnknown) {
		t.Errorf("answered %v, want ErrUnknown", out.err)
	}
	m.write(t, "after")
	if lines := m.state.commands(); !slices.Equal(lines, []string{"after"}) {
		t.Errorf("applied %q, want only what came after", lines)
	}
}

func groupOf(commands ...string) []byte {
	var ps []*proposal
	for _, c := range commands {
		ps = append(ps, &proposal{command: []byte(c)})
	}
	return encodeGroup(ps)
}

func TestGroup_RoundTrip(t *testing.T) {
	data := encodeGroup([]*proposal{{command: []byte("a")}, {barrier: true}, {command: nil}, {command: bytes.Repeat([]byte("b"), 300)}})
	got, err := appendGroup(nil, data)
	if err != nil {
		t.Fatal(err)
	}
	if len(got) != 3 || string(got[0]) != "a" || len(got[1]) != 0 || len(got[2]) != 300 {
		t.Fatalf("decoded %q", got)
	}
}

func TestGroup_RefusesCorruption(t *testing.T) {
	whole := groupOf("one", "two")
	for name, data := range map[string][]byte{
		"nothing":                    {},
		"a count without commands":   {groupVersion, 2},
		"a count that overflows":     append([]byte{groupVersion}, bytes.Repeat([]byte{0xff}, 11)...),
		"a command cut short":        whole[:len(whole)-1],
		"bytes after the last":       append(bytes.Clone(whole), 0),
		"a length beyond the memory": {groupVersion, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f},
	} {
		if got, err := appendGroup(nil, data); err == nil {
			t.Errorf("%s: decoded as %q", name, got)
		}
	}
}

func TestGroup_NamesANewerVersion(t *testing.T) {
	_, err := appendGroup(nil, append([]byte{groupVersion + 1}, groupOf("x")[1:]...))
	if !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), "format 2, this version reads 1") {
		t.Error(err)
	}
}

func FuzzGroup(f *testing.F) {
	f.Add(groupOf())
	f.Add(groupOf("a"))
	f.Add(groupOf("a", "", strings.Repeat("c", 200)))
	f.Add([]byte{groupVersion, 0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Fuzz(func(t *testing.T, data []byte) {
		commands, err := appendGroup(nil, data)
		if err != nil {
			return
		}
		var ps []*proposal
		for _, c := range commands {
			ps = append(ps, &proposal{command: c})
		}
		again, err := appendGroup(nil, encodeGroup(ps))
		if err != nil || len(again) != len(commands) {
			t.Fatalf("%d commands became %d: %v", len(commands), len(again), err)
		}
		for i := range commands {
			if !bytes.Equal(commands[i], again[i]) {
				t.Fatalf("command %d changed from %q to %q", i, commands[i], again[i])
			}
		}
	})
}
