// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// callerLog is what the callers know of their commands.
type callerLog struct {
	mu           sync.Mutex
	acknowledged []string
	refused      map[string]bool // must never be applied
	unknown      int
}

func (w *callerLog) note(line string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil:
		w.acknowledged = append(w.acknowledged, line)
	case errors.Is(err, ErrUnknown):
		w.unknown++
	default:
		w.refused[line] = true
	}
}

// check compares the applied commands with what the callers know.
func (w *callerLog) check(t *testing.T, b *testMachine) {
	t.Helper()
	count := map[string]int{}
	for _, line := range b.commands() {
		count[line]++
	}
	for _, line := range w.acknowledged {
		if count[line] != 1 {
			t.Errorf("%q was acknowledged and is there %d times", line, count[line])
		}
	}
	for line, n := range count {
		if n > 1 {
			t.Errorf("%q is there %d times", line, n)
		}
		if w.refused[line] {
			t.Errorf("%q was refused and is there", line)
		}
	}
}

// TestCrash_LosesNothingAtAnyWrite crashes members at random writes: during the
// first start, an election, a write to the log, the machine's flush, a
// snapshot, or the truncation of the log. Each start continues from what the
// previous one left.
func TestCrash_LosesNothingAtAnyWrite(t *testing.T) {
	for _, kind := range logStores {
		for seed := range uint64(8) {
			t.Run(fmt.Sprintf("%s seed %d", kind, seed), func(t *testing.T) {
				t.Parallel()
				chance := rand.New(rand.NewPCG(seed, 1))
				dir := t.TempDir()
				outcomes := &callerLog{refused: map[string]bool{}}
				for life := range 8 {
					p := &crasher{writes: 1 + chance.IntN(60)}
					runUntilCrash(t, dir, kind, p, outcomes, life)
					checkSnapshot(t, dir)
				}
				m := open(t, dir, withLogStore(kind))
				m.sync(t)
				outcomes.check(t, m.state)
				if len(outcomes.acknowledged) == 0 {
					t.Error("nothing was acknowledged: the test showed nothing")
				}
			})
		}
	}
}

// runUntilCrash runs a member under load until it crashes.
func runUntilCrash(t *testing.T, dir, kind string, p *crasher, outcomes *callerLog, life int) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// A member that crashes during its election answers nobody, so callers give
	// up.
	p.onCrash = sync.OnceFunc(func() { time.AfterFunc(100*time.Millisecond, cancel) })
	m, err := tryOpen(t, dir, withLogStore(kind), p.faults, func(c *Config) { c.SnapshotBytes = 4 << 10 })
	if err != nil {
		if !strings.Contains(err.Error(), errCrash.Error()) { // hraft does not wrap the cause
			t.Fatalf("run %d: %v", life, err)
		}
		return
	}
	m.state.mu.Lock()
	m.state.onWrite = p.write
	m.state.mu.Unlock()
	var callers sync.WaitGroup
	for caller := range 4 {
		callers.Go(func() {
			for i := range 15 {
				line := fmt.Sprintf("%d-%d-%d %s", life, caller, i, strings.Repeat("x", 300))
				_, err := m.Propose(ctx, []byte(line))
				outcomes.note(line, err)
				if err != nil {
					cancel()
					return
				}
			}
		})
	}
	callers.Wait()
	p.crash()
	m.stop(t)
	if len(m.state.appliedTwice) > 0 {
		t.Errorf("applied twice: %.40q", m.state.appliedTwice)
	}
}

// checkSnapshot checks that the machine on disk is as new as the snapshot.
func checkSnapshot(t *testing.T, dir string) {
	t.Helper()
	b, err := openTestMachine(machinePath(dir))
	if err != nil {
		t.Fatal(err)
	}
	names, err := filepath.Glob(filepath.Join(dir, "raft", snapshotsDir, "*"+snapshotSuffix))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		var index uint64
		if _, err := fmt.Sscanf(filepath.Base(name), "%x-", &index); err != nil {
			t.Fatal(err)
		}
		if index > b.state.Index {
			t.Fatalf("the snapshot is at entry %d, but the state on disk is at %d", index, b.state.Index)
		}
	}
}
