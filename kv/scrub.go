// SPDX-License-Identifier: Apache-2.0

package kv

import "github.com/cleatd/cleat/internal/filesystem"

// LiveFiles returns the files that the store depends on now, for the daemon's scrub.
// It does not keep them from being deleted.
func (s *Store) LiveFiles() ([]filesystem.DiskFile, error) {
	if s.closed.Load() {
		return nil, ErrClosed
	}
	return s.db.LiveFiles()
}
