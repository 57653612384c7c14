// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"
)

// After a restart hraft applies entries again from the snapshot on, although
// the machine may be durable beyond it.
func TestApply_SkipsWhatTheMachineHas(t *testing.T) {
	dir := t.TempDir()
	m := open(t, dir)
	for i := range 10 {
		m.write(t, fmt.Sprint(i))
		if i == 6 {
			if err := m.state.Persist(0); err != nil {
				t.Fatal(err)
			}
		}
	}
	m.stop(t)
	again := open(t, dir)
	again.sync(t) // the test machine panics if an entry is applied twice
	if got := len(again.state.commands()); got != 10 {
		t.Fatalf("%d commands, want 10", got)
	}
	if again.state.batches[0] != 3 {
		t.Errorf("the first replay brought %d commands, want the 3 that were missing", again.state.batches[0])
	}
}

func TestApply_StopsTheMemberWhenTheMachineFails(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	m.state.mu.Lock()
	m.state.failed = true
	m.state.mu.Unlock()
	if _, err := m.Propose(timeout(t), []byte("x")); !errors.Is(err, ErrUnknown) {
		t.Fatalf("propose: %v, want ErrUnknown", err)
	}
	if err := receive(t, m.fatal); !strings.Contains(err.Error(), "returned 0 results for 1") {
		t.Errorf("Fatal got %v", err)
	}
}

func TestApply_StopsTheMemberAtANewerFormat(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	data := groupOf("x")
	data[0]++
	if err := m.raft.Apply(data, 0).Error(); err != nil {
		t.Fatal(err)
	}
	if err := receive(t, m.fatal); !strings.Contains(err.Error(), "format 2, this version reads 1") {
		t.Errorf("Fatal got %v", err)
	}
}

// An entry that is committed before the failure and applied after it is not
// acknowledged, because this member's result may be wrong.
func TestApply_AcknowledgesNothingAfterAFailure(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	entered, release := m.state.block()
	responded := make(chan error, 1)
	go func() {
		_, err := m.Propose(timeout(t), []byte("x"))
		responded <- err
	}()
	receive(t, entered)
	m.fail(errDisk)
	if err := receive(t, responded); !errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrUnknown", err)
	}
	release()
}

// newTestApplier returns the applier of a node without stores, whose entries are all synced.
func newTestApplier(m Machine) *applier {
	a := newNode(Config{}, m).applier
	a.awaitSynced = func(_, last uint64) (uint64, error) { return last, nil }
	return a
}

// hookedMachine calls during in each Apply.
type hookedMachine struct {
	Machine
	during func()
}

func (m hookedMachine) Apply(entries []Entry) [][]byte {
	m.during()
	return m.Machine.Apply(entries)
}

// On a slow disk the next write may take long.
func TestApply_DoesNotWaitForLaterWrites(t *testing.T) {
	b := &testMachine{seen: map[string]bool{}}
	var atWait []int // commands applied
	a := newTestApplier(b)
	a.awaitSynced = func(first, last uint64) (uint64, error) {
		atWait = append(atWait, len(b.commands()))
		return min(first+1, last), nil // two in each write
	}
	a.ApplyBatch([]*hraft.Log{entry(1, "a"), entry(2, "b"), entry(3, "c")})
	if !slices.Equal(atWait, []int{0, 2}) || len(b.commands()) != 3 || a.progress.applied.Load() != 3 {
		t.Errorf("%d commands were applied before the writes, %q in the end", atWait, b.commands())
	}
}

// Readers wait for progress, so it must not count entries that were applied
// after the failure.
func TestApply_StopsAfterAFailure(t *testing.T) {
	b := &testMachine{seen: map[string]bool{}}
	a := newTestApplier(b)
	a.fail(errDisk)
	a.ApplyBatch([]*hraft.Log{entry(1, "x")})
	if len(b.commands()) != 0 || a.progress.applied.Load() != 0 {
		t.Errorf("applied %q after the failure, progress %d", b.commands(), a.progress.applied.Load())
	}
	a = newTestApplier(hookedMachine{b, func() { a.fail(errDisk) }})
	a.ApplyBatch([]*hraft.Log{entry(1, "x")})
	if len(b.commands()) != 1 || a.progress.applied.Load() != 0 {
		t.Errorf("progress %d with %q, which failed", a.progress.applied.Load(), b.commands())
	}
}

// hraft does not apply entries before a snapshot again.
func TestSnapshot_IsRefusedAfterAFailure(t *testing.T) {
	a := newTestApplier(nil)
	a.fail(errDisk)
	if _, err := a.Snapshot(); !errors.Is(err, errDisk) {
		t.Errorf("snapshot: %v, want %v", err, errDisk)
	}
}
