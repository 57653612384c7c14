// SPDX-License-Identifier: Apache-2.0

package cluster

import (
	"io"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// A [Machine] connects a member's raft node with its state machine. Neither
// knows the other: package raft replicates bytes, and package state gives them
// their meaning.

// Machine is a state.Machine as a raft.Machine.
type Machine struct{ *state.Machine }

var _ raft.Machine = Machine{}

// Apply applies committed entries.
func (m Machine) Apply(entries []raft.Entry) [][]byte {
	plain := make([]state.Entry, len(entries))
	for i, e := range entries {
		plain[i] = state.Entry{Index: e.Index, Term: e.Term, Commands: e.Commands, Unawaited: e.Unawaited}
	}
	return m.Machine.Apply(plain)
}

// Checkpoint returns a copy of the state for another member.
func (m Machine) Checkpoint(index uint64) (raft.Checkpoint, error) {
	return m.Machine.Checkpoint(index)
}

// PrepareCheckpoint receives another member's state.
func (m Machine) PrepareCheckpoint(from io.Reader) (raft.PreparedCheckpoint, error) {
	return m.Machine.PrepareRestore(from)
}

// Progress tells how far a member has applied its log.
type Progress struct {
	Committed, Applied uint64 // indexes
	Steps              uint64 // rises within an entry, too, and while a checkpoint is installed
	Turns              uint64 // raft.Node.LoopTurns
}

// ProgressOf returns the progress of a member now.
func ProgressOf(node *raft.Node, machine *state.Machine) Progress {
	s := node.Status()
	return Progress{Committed: s.Commit, Applied: s.Applied, Steps: machine.ApplySteps(), Turns: node.LoopTurns()}
}

// Stuck reports whether entries wait to be applied or raft's main loop is blocked, and
// the store has done nothing since last. The watchdog then kills the member.
func (p Progress) Stuck(last Progress) bool {
	blocked := p.Turns != 0 && p.Turns == last.Turns
	return (p.Applied < p.Committed || blocked) && p.Applied == last.Applied && p.Steps == last.Steps
}
