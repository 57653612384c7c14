// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// lostMajority returns a stopped cluster of three, and its commands. Only
// member 3 is recovered.
func lostMajority(t *testing.T, with func(*Config)) (c *cluster, lines []string) {
	t.Helper()
	c = newCluster(t)
	c.with = with
	c.startVoters()
	for i := range 20 {
		line := fmt.Sprint(i, strings.Repeat("x", 300))
		c.leader().write(t, line)
		lines = append(lines, line)
	}
	c.agree(t, lines...)
	for id := uint64(1); id <= 3; id++ {
		c.kill(id)
	}
	return c, lines
}

// recover recovers member 3, with faults.
func (c *cluster) recover(with func(*Config), step func() error) (Recovery, error) {
	c.t.Helper()
	dir := filepath.Join(c.dir, address(3))
	b, err := openTestMachine(machinePath(dir))
	if err != nil {
		c.t.Fatal(err)
	}
	b.onWrite = step
	o := config(dir)
	o.Member, o.Address = 3, address(3)
	c.with(&o)
	with(&o)
	return Recover(o, flushingMachine{b}, []byte("another cluster"))
}

func TestRecover_PreallocatesLittle(t *testing.T) {
	c, _ := lostMajority(t, func(*Config) {})
	if _, err := c.recover(func(o *Config) { o.SegmentBytes = 0 }, nil); err != nil {
		t.Fatal(err)
	}
	segments, _ := filepath.Glob(filepath.Join(c.dir, address(3), "raft", walDir, "*.wal"))
	if len(segments) != 1 {
		t.Fatalf("segments %q; want one", segments)
	}
	if info, err := os.Stat(segments[0]); err != nil || info.Size() > minStepBytes {
		t.Errorf("the empty log is larger than %d bytes: %v", minStepBytes, err)
	}
}

func TestRecover_MakesASurvivorAClusterOfOne(t *testing.T) {
	for _, kind := range logStores {
		for name, with := range map[string]func(*Config){"whole log": func(*Config) {}, "cut log": smallLog} {
			t.Run(kind+" "+name, func(t *testing.T) {
				c, lines := lostMajority(t, func(o *Config) { with(o); o.LogStore = kind })
				r, err := c.recover(func(*Config) {}, nil)
				if err != nil {
					t.Fatal(err)
				}
				if len(r.Others) != 2 || r.Others[0].ID != 1 || r.Index != r.Last+1 {
					t.Errorf("recovery %+v", r)
				}
				m := c.start(3)
				c.agree(t, append(lines, "another cluster")...)
				m.write(t, "goes on")
				if got := m.Members(); len(got) != 1 || got[0] != (Member{ID: 3, Address: address(3)}) {
					t.Errorf("members %+v", got)
				}
				c.kill(3)
				c.start(3)
				c.agree(t, "goes on")

				// New members begin with a checkpoint.
				next := c.start(4)
				if err := c.members[3].AddLearner(timeout(t), 4, address(4)); err != nil {
					t.Fatal(err)
				}
				c.agree(t, append(lines, "another cluster", "goes on")...)
				if next.installedTimes() != 1 {
					t.Errorf("%d checkpoints, want 1: its log has nothing from before", next.installedTimes())
				}
			})
		}
	}
}

// uncommittedTail returns a stopped cluster of three. The log of member 3 ends
// with the command "uncommitted", which no other member has, and its machine has
// persisted the returned commands.
func uncommittedTail(t *testing.T, kind string) (c *cluster, committed []string) {
	t.Helper()
	c = newCluster(t)
	c.with = func(o *Config) { steady(o); o.LogStore, o.SegmentBytes = kind, minStepBytes } // tests copy the log often
	c.startVoters()
	committed = []string{"one", "two"}
	for _, line := range committed {
		c.members[1].write(t, line)
	}
	c.agree(t, committed...)
	eventually(t, func() error { return c.members[1].TransferLeadership(timeout(t), 3) })
	m := c.members[3]
	m.sync(t)
	c.kill(1)
	c.kill(2)
	before := m.Status().Last
	ctx, cancel := context.WithCancel(t.Context())
	var proposal sync.WaitGroup
	proposal.Go(func() { _, _ = m.Propose(ctx, []byte("uncommitted")) }) // it has no quorum
	eventually(t, func() error {
		if m.Status().Last == before {
			return errors.New("the proposal is not in the log")
		}
		return m.store.Log.Sync()
	})
	cancel()
	proposal.Wait()
	c.kill(3)
	if err := m.state.Persist(0); err != nil {
		t.Fatal(err)
	}
	return c, committed
}

// flushingMachine persists every entry at once, as a store may.
type flushingMachine struct{ *testMachine }

func (m flushingMachine) Apply(entries []Entry) [][]byte {
	results := m.testMachine.Apply(entries)
	if m.Persist(0) != nil {
		return nil
	}
	return results
}

// The recovery crashes before and after each write. The member is then
// unchanged, recovered or refused, and can be recovered again.
func TestRecover_NeverReturnsUncommittedEntriesToTheOldCluster(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c, committed := uncommittedTail(t, kind)
			dir, original := filepath.Join(c.dir, address(3)), t.TempDir()
			if err := os.CopyFS(original, os.DirFS(dir)); err != nil {
				t.Fatal(err)
			}
			outcomes := map[string]int{}
			for steps, err := 0, errCrash; err != nil; steps++ {
				if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(original))); err != nil {
					t.Fatal(err)
				}
				p := &crasher{writes: steps}
				_, err = c.recover(p.faults, p.write)
				outcome := c.startAfterRecovery(committed)
				outcomes[outcome]++
				if steps > 100 || err == nil && outcome != "recovered" {
					t.Fatalf("%d steps: %v, and the member is %s", steps, err, outcome)
				}
				if outcome == "recovered" {
					continue
				}
				if _, err := c.recover(func(*Config) {}, nil); err != nil {
					t.Fatalf("%d steps: repeat: %v", steps, err)
				}
				if again := c.startAfterRecovery(committed); again != "recovered" {
					t.Fatalf("%d steps: the member is %s after the repetition", steps, again)
				}
			}
			if len(outcomes) != 3 {
				t.Errorf("outcomes %v, want all three", outcomes)
			}
		})
	}
}

// startAfterRecovery starts and stops member 3, and checks its state.
func (c *cluster) startAfterRecovery(committed []string) (outcome string) {
	c.t.Helper()
	m, err := c.tryStart(3)
	if errors.Is(err, ErrRecovering) {
		return "refused"
	}
	if err != nil {
		c.t.Fatal(err)
	}
	defer c.kill(3)
	outcome, want := "unchanged", committed
	if len(m.Members()) == 1 {
		m.sync(c.t)
		outcome, want = "recovered", slices.Concat(committed, []string{"uncommitted", "another cluster"})
	}
	if got := m.state.commands(); !slices.Equal(got, want) {
		c.t.Fatalf("a member of %d has applied %q, want %q", len(m.Members()), got, want)
	}
	return outcome
}
