// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"github.com/cleatd/cleat/kv/internal/damage"
	"github.com/cleatd/cleat/kv/internal/engine"
)

// These files record corruption. They are in the store's directory, so that they are deleted
// with it; Pebble and older versions ignore them. The first line of each names the corrupt
// file, if that is known and exists. The second line has the error.
const (
	// CorruptFile is written when a table or blob file turns out to be corrupt.
	// Blocks are verified only when they are read, so without it the next Open would
	// succeed.
	CorruptFile = damage.CorruptFile
	// SalvageFile is what an operator renames CorruptFile to. The store then opens,
	// and starts no background work on its files. A read or a batch that needs a
	// corrupt block fails with ErrUnreadable, without stopping the store.
	SalvageFile = damage.SalvageFile
)

// ErrCorruptFile is the ErrDamaged of a table or blob file. The other files may be
// readable: see SalvageFile.
var ErrCorruptFile = damage.ErrCorruptFile

// ErrUnreadable is the ErrCorruptFile of a store that is being salvaged. Unlike
// ErrFailed, it leaves the store usable.
var ErrUnreadable = engine.ErrUnreadable

// Salvaging reports whether the store was opened with SalvageFile.
func (s *Store) Salvaging() bool { return s.db.Corruption.Salvaging }
