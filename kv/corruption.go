// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"github.com/cleatd/cleat/kv/internal/engine"
)

// These files record corruption. They are in the store's directory, so that they are deleted
// with it; Pebble and older versions ignore them. The first line of each names the corrupt
// file, if that is known and exists. The second line has the error.
const (
	// CorruptFile is written when a table or blob file turns out to be corrupt.
	// Blocks are verified only when they are read, so without it the next Open would
	// succeed.
	CorruptFile = engine.CorruptFile
	// SalvageFile is what an operator renames CorruptFile to. The store then opens,
	// and starts no background work on its files. A read or a batch that needs a
	// corrupt block fails with ErrUnreadable, without stopping the store.
	SalvageFile = engine.SalvageFile
)

// ErrCorruptFile is the ErrDamaged of a table or blob file. The other files may be
// readable: see SalvageFile.
var ErrCorruptFile = engine.ErrCorruptFile

// ErrUnreadable is the error of a read that leaves the store usable, unlike ErrFailed. That is
// a background read, or one of a corrupt block in a store that is being salvaged.
//
// A read stops the store only if a request for data or the state machine depends on its result. All
// others are background reads: hashes, [Store.BackgroundView], checkpoints, history compaction,
// and Pebble's compactions and statistics. Every block is verified when it is read, so the store
// serves nothing wrong meanwhile, and its member may be needed for the quorum.
// [Store.Corruption] and [Store.FailedReads] tell what they have found.
var ErrUnreadable = engine.ErrUnreadable

// Salvaging reports whether the store was opened with SalvageFile.
func (s *Store) Salvaging() bool { return s.db.Corruption.Salvaging }

// Corruption returns the first corruption that a background read has found since Open, or nil.
// It is not recorded on the disk, so that the store opens again.
func (s *Store) Corruption() error { return s.db.Finding() }

// FailedReads counts the background reads that have failed, also those with an I/O error,
// which may be transient.
func (s *Store) FailedReads() uint64 { return s.db.FailedReads() }

// database is a handle of the engine for either foreground or background reads.
type database struct {
	*engine.DB
	background bool // see ErrUnreadable
}

// ReadFailed handles the error of a read, and returns the error for its caller.
func (d database) ReadFailed(cause error) error {
	if d.background {
		return d.BackgroundReadFailed(cause)
	}
	return d.DB.ReadFailed(cause)
}

func (s *Store) backgroundSource() source { return source{db: database{s.db.DB, true}} }

func (s *Store) backgroundChanges() changeLog { return changeLog{s.backgroundSource(), &s.compacted} }
