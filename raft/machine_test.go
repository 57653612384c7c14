// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/cleatd/cleat/internal/durable"
)

// testMachine records every command in memory, and writes its state only in
// Persist, like a database without a log. After a crash it has the state of its
// last Persist.
type testMachine struct {
	path string

	mu           sync.Mutex
	state        machineState
	applies      int           // calls of Apply
	batches      []int         // commands of each call
	gate         chan struct{} // if set, Apply waits until it is closed
	entered      chan struct{} // if set, receives when Apply begins to wait
	failed       bool          // Apply's disk has failed
	persistError error         // of Persist
	onWrite      func() error  // if set, called before and after each write
	onInstalled  func()        // if set, called when the checkpoint is installed, before hraft learns so
	installed    int           // checkpoints
	appliedTwice []string      // commands
	seen         map[string]bool
}

// largeCommand begins commands with a large result.
const largeCommand = "large"

// fillerCommand begins commands that only fill the log. The machine drops their rest, because
// each snapshot writes all commands again, and a stop waits only so long for that.
const fillerCommand = "filler"

type machineState struct {
	Index    uint64
	Commands []string
}

func openTestMachine(path string) (*testMachine, error) {
	b := &testMachine{path: path, seen: map[string]bool{}}
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(data, &b.state); err != nil {
		return nil, err
	}
	for _, line := range b.state.Commands {
		b.seen[line] = true
	}
	return b, nil
}

func (b *testMachine) Apply(entries []Entry) [][]byte {
	b.mu.Lock()
	gate, entered := b.gate, b.entered
	b.mu.Unlock()
	if gate != nil {
		if entered != nil {
			entered <- struct{}{}
		}
		<-gate
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.failed {
		return nil
	}
	var results [][]byte
	b.applies++
	for _, e := range entries {
		if e.Index <= b.state.Index {
			panic(fmt.Sprintf("entry %d applied again, at %d", e.Index, b.state.Index))
		}
		for _, c := range e.Commands {
			line := string(c)
			if strings.HasPrefix(line, fillerCommand) {
				line = fillerCommand
			}
			if b.seen[line] {
				b.appliedTwice = append(b.appliedTwice, line)
			}
			b.seen[line] = true
			b.state.Commands = append(b.state.Commands, line)
			result := fmt.Appendf(nil, "%d:%s", len(b.state.Commands), line)
			if strings.HasPrefix(line, largeCommand) {
				result = append(result, make([]byte, largeResults)...)
			}
			results = append(results, result)
		}
		b.state.Index = e.Index
	}
	b.batches = append(b.batches, len(results))
	return results
}

func (b *testMachine) AppliedIndex() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state.Index
}

func (b *testMachine) Persist(index uint64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	step := b.onWrite
	if step == nil {
		step = func() error { return nil }
	}
	if err := errors.Join(b.persistError, step()); err != nil {
		return err
	}
	b.state.Index = max(b.state.Index, index)
	data, err := json.Marshal(b.state)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(b.path, data); err != nil {
		return err
	}
	return step()
}

// Checkpoint copies the state.
func (b *testMachine) Checkpoint(index uint64) (Checkpoint, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state.Index = max(b.state.Index, index)
	data, err := json.Marshal(b.state)
	return checkpointBytes(data), err
}

// checkpointBytes is a checkpoint that is written in small pieces.
type checkpointBytes []byte

func (c checkpointBytes) WriteTo(to io.Writer) (int64, error) {
	for i, piece := range slices.Collect(slices.Chunk(c, 10)) {
		if _, err := to.Write(piece); err != nil {
			return int64(i * 10), err
		}
	}
	return int64(len(c)), nil
}

func (checkpointBytes) Close() error { return nil }

func (b *testMachine) PrepareCheckpoint(from io.Reader) (PreparedCheckpoint, error) {
	next := &preparedMachine{machine: b}
	data, err := io.ReadAll(from) // under the race detector, a json.Decoder needs quadratic time for small reads
	if err == nil {
		err = json.Unmarshal(data, &next.state)
	}
	return next, err
}

type preparedMachine struct {
	machine *testMachine
	state   machineState
	closed  int
}

func (n *preparedMachine) Index() uint64 { return n.state.Index }

func (n *preparedMachine) Close() error {
	n.closed++
	if b := n.machine; b != nil {
		b.mu.Lock()
		notify, installed := b.onInstalled, b.state.Index == n.state.Index
		b.mu.Unlock()
		if notify != nil && installed {
			notify()
		}
	}
	return nil
}

func (n *preparedMachine) Install() error {
	b := n.machine
	b.mu.Lock()
	step := b.onWrite
	if step == nil {
		step = func() error { return nil }
	}
	b.mu.Unlock()
	if err := step(); err != nil {
		return err
	}
	data, err := json.Marshal(n.state)
	if err != nil {
		return err
	}
	if err := durable.WriteFile(b.path, data); err != nil {
		return err
	}
	b.mu.Lock()
	b.state, b.seen = n.state, map[string]bool{}
	for _, line := range b.state.Commands {
		b.seen[line] = true
	}
	b.installed++
	b.mu.Unlock()
	return step()
}

func (b *testMachine) commands() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.state.Commands)
}

// durableIndex returns the index on disk.
func (b *testMachine) durableIndex() uint64 {
	data, err := os.ReadFile(b.path)
	if err != nil {
		return 0
	}
	var p machineState
	if json.NewDecoder(bytes.NewReader(data)).Decode(&p) != nil {
		return 0
	}
	return p.Index
}

func machinePath(dir string) string { return filepath.Join(dir, "machine") }

// block makes Apply wait until release is called.
func (b *testMachine) block() (entered <-chan struct{}, release func()) {
	gate, in := make(chan struct{}), make(chan struct{}, 16)
	b.mu.Lock()
	b.gate, b.entered = gate, in
	b.mu.Unlock()
	return in, sync.OnceFunc(func() {
		b.mu.Lock()
		b.gate = nil
		b.mu.Unlock()
		close(gate)
	})
}
