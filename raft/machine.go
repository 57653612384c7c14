// SPDX-License-Identifier: Apache-2.0

package raft

import "io"

// Entry is one entry of the log. It may contain many commands: concurrent
// proposals share an entry.
type Entry struct {
	Index, Term uint64
	Commands    [][]byte

	// Unawaited reports that nobody waits for the result of one of the commands
	// on this member, so that the machine may leave out what is only in the
	// result. It may be called during Apply. Nil means that all are awaited.
	Unawaited func(command []byte) bool
}

// Machine is the replicated state machine. It keeps its state on disk without a
// log of its own: after a crash it has the state of some earlier entry, and
// raft applies the later ones again.
//
// Apply is never called concurrently with itself; the others may be called at
// any time.
type Machine interface {
	// Apply applies committed entries in order and stores their effects
	// together with the last index. It returns one result a command, in order,
	// and its effects must be deterministic. A faulty command has a result like any other;
	// when the disk fails Apply returns nil or panics, nothing of these entries
	// is acknowledged, and the member stops.
	//
	// Indexes rise with gaps, where raft has entries of its own. Entries up to
	// AppliedIndex are not applied again after a restart. The slices are valid
	// until Apply returns; the commands' bytes may be kept but not changed.
	Apply(entries []Entry) (results [][]byte)

	// AppliedIndex is the index of the last entry whose effects the machine
	// has. After a crash it may be lower than before, but never lower than an
	// index for which Persist returned nil.
	AppliedIndex() uint64

	// Persist records index as applied if it is above AppliedIndex (raft's own
	// entries never reach Apply), and returns when everything up to it is
	// durable. All commands up to index have been applied before the call;
	// later ones may be applied during it.
	Persist(index uint64) error

	// Checkpoint returns the state after the entry at index, for another
	// member's machine. Nothing later has been applied, and nothing is until it
	// returns. It records index as Persist does.
	Checkpoint(index uint64) (Checkpoint, error)

	// PrepareCheckpoint reads what a Checkpoint wrote, and changes nothing yet;
	// entries are applied meanwhile. It fails if the data is corrupt, older
	// than the machine or made for another one, or if the disk is full.
	PrepareCheckpoint(from io.Reader) (PreparedCheckpoint, error)
}

// Checkpoint is a consistent copy of the state at one index.
type Checkpoint interface {
	io.WriterTo
	io.Closer // releases its files
}

// PreparedCheckpoint is a received checkpoint that can replace the machine's
// state.
type PreparedCheckpoint interface {
	// Index is the index of the last entry that the checkpoint contains.
	Index() uint64
	// Install replaces the machine's state. After a crash the machine has
	// either the old or the new one, and the new one for certain if Install
	// returned nil. Nothing is applied meanwhile. After an error the member
	// stops.
	Install() error
	// Close removes the checkpoint's files unless it was installed.
	io.Closer
}
